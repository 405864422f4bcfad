# promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 30s

tests:
  - name: a healthy cluster is silent
    interval: 30s
    input_series:
      - {series: 'up{job="pico", instance="a"}', values: "1x60"}
      - {series: 'up{job="pico", instance="b"}', values: "1x60"}
      - {series: 'pico_node_ready{job="pico", instance="a"}', values: "1x60"}
      - {series: 'pico_node_ready{job="pico", instance="b"}', values: "1x60"}
      - {series: 'pico_cluster_nodes{job="pico", instance="a", status="active"}', values: "2x60"}
      - {series: 'pico_cluster_nodes{job="pico", instance="b", status="active"}', values: "2x60"}
      - {series: 'pico_cluster_nodes{job="pico", instance="a", status="unreachable"}', values: "0x60"}
      # n1 changes constantly, and b is scraped slightly earlier than a.
      - {series: 'pico_gossip_version{job="pico", instance="a", node_id="n1"}', values: "105+50x60"}
      - {series: 'pico_gossip_version{job="pico", instance="b", node_id="n1"}', values: "100+50x60"}
      - {series: 'pico_gossip_packets_dropped_total{job="pico", instance="a", reason="unverified"}', values: "0x60"}
      - {series: 'process_open_fds{job="pico", instance="a"}', values: "700x60"}
      - {series: 'process_max_fds{job="pico", instance="a"}', values: "1000x60"}
      # Open files of other jobs are ignored.
      - {series: 'process_open_fds{job="other", instance="c"}', values: "999x60"}
      - {series: 'process_max_fds{job="other", instance="c"}', values: "1000x60"}
      - {series: 'pico_proxy_connections_refused_total{job="pico", instance="a"}', values: "7x60"}
      - {series: 'pico_upstreams_connections_refused_total{job="pico", instance="a"}', values: "7x60"}
      - {series: 'pico_upstreams_endpoint_tunnels{job="pico", instance="a", tenant="", endpoint="e"}', values: "1x60"}
      # Served by the other node only.
      - {series: 'pico_upstreams_endpoint_tunnels{job="pico", instance="b", tenant="", endpoint="e"}', values: "0x60"}
      - {series: 'pico_agent_tunnels{job="pico-agent", instance="x", endpoint="e"}', values: "1x60"}
      - {series: 'pico_agent_tunnels_wanted{job="pico-agent", instance="x", endpoint="e"}', values: "2x60"}
      # One node was restarted: 100 of 200 tunnels went to the other one within a minute.
      - {series: 'pico_upstreams_accepted_total{job="pico", instance="a"}', values: "100x10 150 200x50"}
      - {series: 'pico_upstreams_connected_upstreams{job="pico", instance="a"}', values: "200x60"}
      - {series: 'pico_proxy_requests_total{job="pico", instance="a", status="200", method="GET"}', values: "0+3000x60"}
      - {series: 'pico_proxy_requests_total{job="pico", instance="a", status="502", method="GET"}', values: "0+15x60"}
      - {series: 'pico_proxy_failures_total{job="pico", instance="a", reason="no backend"}', values: "0+15x60"}
      # Failures caused by clients are ignored.
      - {series: 'pico_proxy_failures_total{job="pico", instance="a", reason="client gone"}', values: "0+900x60"}
      - {series: 'pico_proxy_request_latency_seconds_bucket{job="pico", le="1", status="200", method="GET"}', values: "0+3000x60"}
      - {series: 'pico_proxy_request_latency_seconds_bucket{job="pico", le="+Inf", status="200", method="GET"}', values: "0+3000x60"}
      # WebSockets stay open, so their latency is ignored.
      - {series: 'pico_proxy_request_latency_seconds_bucket{job="pico", le="1", status="101", method="GET"}', values: "0x60"}
      - {series: 'pico_proxy_request_latency_seconds_bucket{job="pico", le="+Inf", status="101", method="GET"}', values: "0+3000x60"}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 5m, exp_samples: [{labels: "{}", value: 0}]}
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 29m, exp_samples: [{labels: "{}", value: 0}]}

  - name: an empty cluster without requests is silent
    interval: 30s
    input_series:
      - {series: 'pico_proxy_requests_total{job="pico", instance="a", status="200", method="GET"}', values: "0x30"}
      - {series: 'pico_proxy_failures_total{job="pico", instance="a", reason="no backend"}', values: "0x30"}
      - {series: 'pico_upstreams_accepted_total{job="pico", instance="a"}', values: "0x30"}
      - {series: 'pico_upstreams_connected_upstreams{job="pico", instance="a"}', values: "0x30"}
      # The endpoint was removed, and no client requests it.
      - {series: 'pico_upstreams_endpoint_tunnels{job="pico", instance="a", tenant="", endpoint="e"}', values: "1x10 0x20"}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 14m, exp_samples: [{labels: "{}", value: 0}]}

  - name: PicoNodeDown
    interval: 30s
    input_series:
      - {series: 'up{job="pico", instance="a"}', values: "1x4 0x10"}
      - {series: 'up{job="other", instance="b"}', values: "0x14"}
    alert_rule_test:
      - {alertname: PicoNodeDown, eval_time: 3m, exp_alerts: []}
      - alertname: PicoNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: pico, instance: a}
            exp_annotations:
              summary: "a does not respond"
              description: >-
                Prometheus has been unable to scrape a for a minute. The process has exited, or its admin port is
                unreachable.
              runbook_url: https://pico.example/howto/alerts.html#piconodedown

  - name: PicoNodeNotReady
    interval: 30s
    input_series:
      - {series: 'pico_node_ready{job="pico", instance="a"}', values: "0x30"}
      - {series: 'pico_node_leaving{job="pico", instance="a"}', values: "0x30"}
      # b is draining.
      - {series: 'pico_node_ready{job="pico", instance="b"}', values: "0x30"}
      - {series: 'pico_node_leaving{job="pico", instance="b"}', values: "1x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoNodeNotReady", alertstate="firing", severity="warning", job="pico", instance="a"}'
            value: 1

  - name: PicoNodeUnreachable, even if the node expired before the next evaluation
    interval: 30s
    input_series:
      - {series: 'pico_cluster_nodes{job="pico", instance="a", status="unreachable"}', values: "0x3 1 1 0x20"}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 1m, exp_samples: []}
      - expr: 'ALERTS'
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoNodeUnreachable", alertstate="firing", severity="warning", job="pico", instance="a", status="unreachable"}'
            value: 1
      - {expr: 'ALERTS', eval_time: 8m, exp_samples: []}

  - name: PicoClusterSplit
    interval: 30s
    input_series:
      - {series: 'pico_cluster_nodes{job="pico", instance="a", status="active"}', values: "3x30"}
      - {series: 'pico_cluster_nodes{job="pico", instance="b", status="active"}', values: "1x30"}
      # Another cluster may have a different size.
      - {series: 'pico_cluster_nodes{job="pico", namespace="other", instance="c", status="active"}', values: "5x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoClusterSplit", alertstate="firing", severity="critical", job="pico"}'
            value: 1

  - name: PicoGossipBehind
    interval: 30s
    input_series:
      - {series: 'pico_gossip_version{job="pico", instance="a", node_id="n1"}', values: "100+50x60"}
      - {series: 'pico_gossip_version{job="pico", instance="b", node_id="n1"}', values: "100+50x4 300x56"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoGossipBehind", alertstate="firing", severity="warning", job="pico", node_id="n1"}'
            value: 1

  - name: a restarted node, whose version starts again, is not behind
    interval: 30s
    input_series:
      - {series: 'pico_gossip_version{job="pico", instance="a", node_id="n1"}', values: "5000x20 3x40"}
      - {series: 'pico_gossip_version{job="pico", instance="b", node_id="n1"}', values: "5000x20 3x40"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 13m30s, exp_samples: []}
      - {expr: 'ALERTS', eval_time: 20m, exp_samples: []}

  - name: PicoGossipUnverified
    interval: 30s
    input_series:
      - {series: 'pico_gossip_packets_dropped_total{job="pico", instance="a", reason="unverified"}', values: "0+30x60"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoGossipUnverified", alertstate="firing", severity="warning", job="pico", instance="a"}'
            value: 1

  - name: PicoOpenFiles
    interval: 30s
    input_series:
      - {series: 'process_open_fds{job="pico", instance="a"}', values: "900x30"}
      - {series: 'process_max_fds{job="pico", instance="a"}', values: "1000x30"}
      - {series: 'pico_node_ready{job="pico", instance="a"}', values: "1x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoOpenFiles", alertstate="firing", severity="warning", job="pico", instance="a"}'
            value: 1

  - name: PicoConnectionsRefused
    interval: 30s
    input_series:
      - {series: 'pico_proxy_connections_refused_total{job="pico", instance="a"}', values: "0+1x30"}
      - {series: 'pico_upstreams_connections_refused_total{job="pico", instance="a"}', values: "0x30"}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoConnectionsRefused", alertstate="firing", severity="warning", job="pico", instance="a"}'
            value: 1

  - name: PicoNodeOverloaded
    interval: 30s
    input_series:
      - {series: 'pico_connections_shed_total{job="pico", instance="a"}', values: "0+900x30"}
      - {series: 'pico_upstreams_refused_total{job="pico", instance="b", status="503", reason="full"}', values: "0+1x30"}
      # A short burst, and the limit of a tenant.
      - {series: 'pico_connections_shed_total{job="pico", instance="c"}', values: "0x4 5000x26"}
      - {series: 'pico_upstreams_refused_total{job="pico", instance="c", status="429", reason="full"}', values: "0+1x30"}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 6m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoNodeOverloaded", alertstate="firing", severity="warning", job="pico", instance="a"}'
            value: 1
          - labels: 'ALERTS{alertname="PicoNodeOverloaded", alertstate="firing", severity="warning", job="pico", instance="b"}'
            value: 1

  - name: PicoEndpointWithoutTunnel
    interval: 30s
    input_series:
      - {series: 'pico_upstreams_endpoint_tunnels{job="pico", instance="a", tenant="", endpoint="e"}', values: "1x10 0x20"}
      - {series: 'pico_upstreams_endpoint_tunnels{job="pico", instance="b", tenant="", endpoint="e"}', values: "0x30"}
      - {series: 'pico_upstreams_endpoint_tunnels{job="pico", instance="b", tenant="", endpoint="f"}', values: "1x30"}
      - {series: 'pico_proxy_failures_total{job="pico", instance="b", reason="no backend"}', values: "0x10 1+1x20"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoEndpointWithoutTunnel", alertstate="firing", severity="critical", job="pico", endpoint="e"}'
            value: 1

  - name: PicoAgentDisconnected
    interval: 30s
    input_series:
      - {series: 'pico_agent_tunnels{job="pico-agent", instance="x", endpoint="e"}', values: "0x10"}
      - {series: 'pico_agent_tunnels_wanted{job="pico-agent", instance="x", endpoint="e"}', values: "2x10"}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoAgentDisconnected", alertstate="firing", severity="warning", job="pico-agent", instance="x", endpoint="e"}'
            value: 1

  - name: PicoReconnectStorm
    interval: 30s
    input_series:
      - {series: 'pico_upstreams_accepted_total{job="pico", instance="a"}', values: "0+60x40"}
      - {series: 'pico_upstreams_connected_upstreams{job="pico", instance="a"}', values: "100x40"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoReconnectStorm", alertstate="firing", severity="warning", job="pico"}'
            value: 1

  - name: PicoFailures by reason, and PicoServerErrors by status
    interval: 30s
    input_series:
      - {series: 'pico_proxy_requests_total{job="pico", instance="a", status="200", method="GET"}', values: "0+900x40"}
      - {series: 'pico_proxy_requests_total{job="pico", instance="a", status="502", method="GET"}', values: "0+100x40"}
      - {series: 'pico_proxy_failures_total{job="pico", instance="a", reason="declined"}', values: "0+95x40"}
      - {series: 'pico_proxy_failures_total{job="pico", instance="a", reason="lost"}', values: "0+5x40"}
    alert_rule_test:
      - alertname: PicoFailures
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: pico, reason: declined}
            exp_annotations:
              summary: "Requests fail: declined"
              description: >-
                9.5% of requests have failed for five minutes. Reason: declined.
              runbook_url: https://pico.example/howto/alerts.html#picofailures
      - alertname: PicoServerErrors
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: pico, status: "502"}
            exp_annotations:
              summary: "10% of responses have status 502"
              description: If PicoFailures does not fire, the services themselves return these errors.
              runbook_url: https://pico.example/howto/alerts.html#picoservererrors

  - name: PicoCertificateExpires
    interval: 30s
    input_series:
      - {series: 'pico_tls_certificate_expiry_timestamp_seconds{job="pico", instance="a", port="proxy"}', values: "259500x60"}
      - {series: 'pico_tls_certificate_expiry_timestamp_seconds{job="pico", instance="a", port="admin"}', values: "999999x60"}
    alert_rule_test:
      - {alertname: PicoCertificateExpires, eval_time: 4m, exp_alerts: []}
      - alertname: PicoCertificateExpires
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: pico, instance: a, port: proxy}
            exp_annotations:
              summary: The certificate of a (proxy) expires soon
              description: >-
                A certificate of the proxy port expires in 2d 23h 50m 0s. Afterwards, clients refuse to connect.
              runbook_url: https://pico.example/howto/alerts.html#picocertificateexpires

  - name: PicoCertificateOrdersFail
    interval: 1m
    input_series:
      - {series: 'pico_certificates_failing{job="pico", instance="a"}', values: "2x120"}
      - {series: 'pico_certificates_failing{job="pico", instance="b"}', values: "0x120"}
    alert_rule_test:
      - {alertname: PicoCertificateOrdersFail, eval_time: 50m, exp_alerts: []}
      - alertname: PicoCertificateOrdersFail
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, job: pico, instance: a}
            exp_annotations:
              summary: a cannot get 2 certificates
              description: >-
                a could not obtain or renew 2 automatic certificates for an hour. Those in use stay valid until they expire.
              runbook_url: https://pico.example/howto/alerts.html#picocertificateordersfail

  - name: PicoReloadFailed
    interval: 30s
    input_series:
      - {series: 'pico_config_last_reload_successful{job="pico", instance="a"}', values: "1x5 0x60"}
      - {series: 'pico_config_last_reload_successful{job="pico", instance="b"}', values: "1x60"}
    alert_rule_test:
      - {alertname: PicoReloadFailed, eval_time: 4m, exp_alerts: []}
      - alertname: PicoReloadFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: pico, instance: a}
            exp_annotations:
              summary: a has an invalid configuration
              description: >-
                a could not apply its changed configuration and keeps the previous one. It will not start again with the
                file as it is.
              runbook_url: https://pico.example/howto/alerts.html#picoreloadfailed

  - name: PicoLogNotWritable
    interval: 30s
    input_series:
      - {series: 'pico_log_writable{job="pico", instance="a"}', values: "1x5 0x60"}
      - {series: 'pico_log_writable{job="pico", instance="b"}', values: "1x60"}
    alert_rule_test:
      - {alertname: PicoLogNotWritable, eval_time: 3m, exp_alerts: []}
      - alertname: PicoLogNotWritable
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: pico, instance: a}
            exp_annotations:
              summary: a loses log lines
              description: >-
                a cannot write its log. The disk may be full, or the reader of the log too slow.
              runbook_url: https://pico.example/howto/alerts.html#picolognotwritable

  - name: PicoDatabaseUnreachable
    interval: 30s
    input_series:
      - {series: 'pico_database_up{job="pico", instance="a"}', values: "1x5 0x60"}
      - {series: 'pico_database_up{job="pico", instance="b"}', values: "1x60"}
    alert_rule_test:
      - {alertname: PicoDatabaseUnreachable, eval_time: 7m, exp_alerts: []}
      - alertname: PicoDatabaseUnreachable
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, job: pico, instance: a}
            exp_annotations:
              summary: a cannot use the fleet's database
              description: >-
                Agents cannot join or renew their tokens. Traffic is not affected until their tokens expire.
              runbook_url: https://pico.example/howto/alerts.html#picodatabaseunreachable

  - name: PicoDatabaseRestored
    interval: 30s
    input_series:
      - {series: 'pico_database_complete{job="pico", instance="a"}', values: "1x5 0x60"}
      - {series: 'pico_database_complete{job="pico", instance="b"}', values: "1x60"}
    alert_rule_test:
      - {alertname: PicoDatabaseRestored, eval_time: 3m, exp_alerts: []}
      - alertname: PicoDatabaseRestored
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: pico, instance: a}
            exp_annotations:
              summary: The fleet's database has lost changes
              description: >-
                Agents cannot join or renew their tokens until an operator accepts the database or restores a newer
                backup.
              runbook_url: https://pico.example/howto/alerts.html#picodatabaserestored

  - name: PicoBackupOutdated
    interval: 1m
    input_series:
      - {series: 'pico_backup_outdated{job="pico", instance="a", reason="age"}', values: "0x5 1x90"}
      - {series: 'pico_backup_outdated{job="pico", instance="b", reason="age"}', values: "0x5 1x90"}
      - {series: 'pico_backup_outdated{job="pico", instance="a", reason="secret"}', values: "1x30 0x60"}
    alert_rule_test:
      - {alertname: PicoBackupOutdated, eval_time: 60m, exp_alerts: []}
      - alertname: PicoBackupOutdated
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, job: pico, reason: age}
            exp_annotations:
              summary: The fleet needs a new backup (age)
              description: >-
                The last daily backup is more than 36 hours old, or the secret, the domain or the database has changed.
              runbook_url: https://pico.example/howto/alerts.html#picobackupoutdated

  - name: PicoTokenExpiresSoon
    interval: 1m
    input_series:
      - {series: 'pico_token_expiry_timestamp_seconds{job="pico", instance="a", token="backend"}', values: "86400x60"}
      - {series: 'pico_token_expiry_timestamp_seconds{job="pico", instance="b", token="backend"}', values: "86400x60"}
    alert_rule_test:
      - {alertname: PicoTokenExpiresSoon, eval_time: 10m, exp_alerts: []}
      - alertname: PicoTokenExpiresSoon
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: pico, token: backend}
            exp_annotations:
              summary: The token of backend is in use, and expires soon
              description: Its holder loses access when the token expires.
              runbook_url: https://pico.example/howto/alerts.html#picotokenexpiressoon

  - name: PicoHighLatency
    interval: 30s
    input_series:
      - {series: 'pico_proxy_request_latency_seconds_bucket{job="pico", le="2.5", status="200", method="GET"}', values: "0+95x60"}
      - {series: 'pico_proxy_request_latency_seconds_bucket{job="pico", le="5", status="200", method="GET"}', values: "0+100x60"}
      - {series: 'pico_proxy_request_latency_seconds_bucket{job="pico", le="+Inf", status="200", method="GET"}', values: "0+100x60"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="PicoHighLatency", alertstate="firing", severity="warning", job="pico"}'
            value: 1
