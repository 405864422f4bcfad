# Alert rules for Prometheus. docs/howto/alerts.md explains each alert and what to do about it.
#
# The rules expect the job names pico (nodes) and pico-agent (agents), as in docs/howto/alerts.md. If one Prometheus
# monitors several clusters, give each a namespace label, or a job name of its own and adapt up{job="pico"}.
#
# runbook_url links to the manual. Replace https://pico.example with the address where you publish it.
#
# After a change: promtool check rules alerts.yaml; promtool test rules alerts_test.yaml
groups:
  - name: pico-nodes
    rules:
      - alert: PicoNodeDown
        expr: up{job="pico"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: >-
            Prometheus has been unable to scrape {{ $labels.instance }} for a minute. The process has exited, or its
            admin port is unreachable.
          runbook_url: https://pico.example/howto/alerts.html#piconodedown
      - alert: PicoNodeNotReady
        # Longer than a node takes to start. Draining nodes are excluded.
        expr: pico_node_ready + on (namespace, job, instance) pico_node_leaving == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not accept traffic"
          description: >-
            {{ $labels.instance }} is running but has not been ready for five minutes. It probably cannot join the
            cluster.
          runbook_url: https://pico.example/howto/alerts.html#piconodenotready
      - alert: PicoNodeUnreachable
        # Unreachable nodes are counted only for cluster.node_expiry (1m), so a single evaluation could miss them.
        expr: max_over_time(pico_cluster_nodes{status="unreachable"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach other nodes ({{ $value }})"
          description: >-
            {{ $labels.instance }} has marked other nodes as unreachable in the last five minutes, up to {{ $value }} at
            once. If all nodes report this, the missing node has failed; if only one does, check its network.
          runbook_url: https://pico.example/howto/alerts.html#piconodeunreachable
      - alert: PicoClusterSplit
        expr: >-
          max by (namespace, job) (pico_cluster_nodes{status="active"})
          - min by (namespace, job) (pico_cluster_nodes{status="active"}) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "Nodes of {{ $labels.job }} disagree on the size of the cluster, by {{ $value }}"
          description: >-
            Nodes have disagreed on the number of members for three minutes. Clients of one part get a 502 for
            endpoints of the other.
          runbook_url: https://pico.example/howto/alerts.html#picoclustersplit
      - alert: PicoGossipBehind
        # Compares what the most advanced node knew two minutes ago with what the others know now. Without the offset
        # the versions would always differ, because nodes are not scraped simultaneously.
        expr: >-
          max by (namespace, job, node_id) (pico_gossip_version offset 2m)
          - min by (namespace, job, node_id) (pico_gossip_version) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "Some nodes are {{ $value }} updates behind {{ $labels.node_id }}"
          description: >-
            Updates from {{ $labels.node_id }}, which normally take about a second, have not reached every node for
            several minutes. Requests may be sent to tunnels that have closed, or miss new ones.
          runbook_url: https://pico.example/howto/alerts.html#picogossipbehind
      - alert: PicoGossipUnverified
        expr: sum by (namespace, job, instance) (rate(pico_gossip_packets_dropped_total{reason="unverified"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} receives gossip that it cannot verify"
          description: >-
            {{ $value | humanize }} packets per second fail verification. A node has a different secret, or an unknown
            machine can reach the gossip port.
          runbook_url: https://pico.example/howto/alerts.html#picogossipunverified
      - alert: PicoOpenFiles
        expr: process_open_fds / process_max_fds > 0.8 and on (namespace, job, instance) pico_node_ready
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of file descriptors"
          description: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open-file limit. At 100 % neither
            clients nor agents can connect.
          runbook_url: https://pico.example/howto/alerts.html#picoopenfiles
      - alert: PicoCertificateExpires
        expr: pico_tls_certificate_expiry_timestamp_seconds - time() < 259200
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} ({{ $labels.port }}) expires soon"
          description: >-
            A certificate of the {{ $labels.port }} port expires in {{ $value | humanizeDuration }}. Afterwards, clients
            refuse to connect.
          runbook_url: https://pico.example/howto/alerts.html#picocertificateexpires
      - alert: PicoCertificateOrdersFail
        expr: pico_certificates_failing > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot get {{ $value }} certificates"
          description: >-
            {{ $labels.instance }} could not obtain or renew {{ $value }} automatic certificates for an hour. Those in use
            stay valid until they expire.
          runbook_url: https://pico.example/howto/alerts.html#picocertificateordersfail
      - alert: PicoReloadFailed
        expr: pico_config_last_reload_successful == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has an invalid configuration"
          description: >-
            {{ $labels.instance }} could not apply its changed configuration and keeps the previous one. It will not
            start again with the file as it is.
          runbook_url: https://pico.example/howto/alerts.html#picoreloadfailed
      - alert: PicoLogNotWritable
        expr: pico_log_writable == 0 or increase(pico_log_dropped_lines_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} loses log lines"
          description: >-
            {{ $labels.instance }} cannot write its log. The disk may be full, or the reader of the log too slow.
          runbook_url: https://pico.example/howto/alerts.html#picolognotwritable
      - alert: PicoDatabaseUnreachable
        expr: pico_database_up == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use the fleet's database"
          description: >-
            Agents cannot join or renew their tokens. Traffic is not affected until their tokens expire.
          runbook_url: https://pico.example/howto/alerts.html#picodatabaseunreachable
      - alert: PicoDatabaseRestored
        expr: pico_database_complete == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The fleet's database has lost changes"
          description: >-
            Agents cannot join or renew their tokens until an operator accepts the database or restores a newer backup.
          runbook_url: https://pico.example/howto/alerts.html#picodatabaserestored
      - alert: PicoBackupOutdated
        expr: max by (job, reason) (pico_backup_outdated) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The fleet needs a new backup ({{ $labels.reason }})"
          description: >-
            The last daily backup is more than 36 hours old, or the secret, the domain or the database has changed.
          runbook_url: https://pico.example/howto/alerts.html#picobackupoutdated
      - alert: PicoTokenExpiresSoon
        expr: min by (job, token) (pico_token_expiry_timestamp_seconds) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The token of {{ $labels.token }} is in use, and expires soon"
          description: Its holder loses access when the token expires.
          runbook_url: https://pico.example/howto/alerts.html#picotokenexpiressoon
      - alert: PicoConnectionsRefused
        expr: >-
          rate(pico_proxy_connections_refused_total[5m]) + rate(pico_upstreams_connections_refused_total[5m]) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses connections"
          description: >-
            {{ $labels.instance }} has reached a connection limit and refuses {{ $value | humanize }} connections per
            second.
          runbook_url: https://pico.example/howto/alerts.html#picoconnectionsrefused
      - alert: PicoNodeOverloaded
        expr: >-
          rate(pico_connections_shed_total[2m]) > 1
          or sum without (status, reason) (rate(pico_upstreams_refused_total{reason="full", status="503"}[2m])) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          description: >-
            {{ $labels.instance }} is too busy or too full for {{ $value | humanize }} new connections per second.
          runbook_url: https://pico.example/howto/alerts.html#piconodeoverloaded

  - name: pico-endpoints
    rules:
      - alert: PicoEndpointWithoutTunnel
        # The series remain for admin.metrics.retention (10m) after an endpoint's last tunnel has closed.
        expr: >-
          sum by (namespace, job, tenant, endpoint) (pico_upstreams_endpoint_tunnels) == 0
          and on (namespace, job)
          sum by (namespace, job) (rate(pico_proxy_failures_total{reason="no backend"}[5m])) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.endpoint }} has lost its last tunnel"
          description: >-
            No node has a tunnel for {{ $labels.endpoint }} any more, and clients get 502s because an endpoint has no
            upstream.
          runbook_url: https://pico.example/howto/alerts.html#picoendpointwithouttunnel
      - alert: PicoAgentDisconnected
        expr: pico_agent_tunnels == 0 and pico_agent_tunnels_wanted > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Agent {{ $labels.instance }} has no tunnel for {{ $labels.endpoint }}"
          description: >-
            Agent {{ $labels.instance }} has been unable to connect for a minute. Its log and /ready show the reason.
          runbook_url: https://pico.example/howto/alerts.html#picoagentdisconnected
      - alert: PicoReconnectStorm
        # 1 % per second: each tunnel reconnects three times in five minutes.
        expr: >-
          sum by (namespace, job) (rate(pico_upstreams_accepted_total[5m]))
          / clamp_min(sum by (namespace, job) (pico_upstreams_connected_upstreams), 10) > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Agents of {{ $labels.job }} reconnect repeatedly"
          description: >-
            {{ $value | humanizePercentage }} of all tunnels reconnect every second. Nodes are restarting in a loop, or
            something between agents and nodes closes connections.
          runbook_url: https://pico.example/howto/alerts.html#picoreconnectstorm

  - name: pico-requests
    rules:
      - alert: PicoFailures
        # Requests that Pico failed to serve, by reason. 5xx responses from services are not included.
        expr: >-
          sum by (namespace, job, reason) (rate(pico_proxy_failures_total{reason!~"client gone|refused"}[5m]))
          / on (namespace, job) group_left ()
          (sum by (namespace, job) (rate(pico_proxy_requests_total[5m])) > 0) > 0.01
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Requests fail: {{ $labels.reason }}"
          description: >-
            {{ $value | humanizePercentage }} of requests have failed for five minutes. Reason: {{ $labels.reason }}.
          runbook_url: https://pico.example/howto/alerts.html#picofailures
      - alert: PicoServerErrors
        # All 5xx responses, whether from services or from Pico.
        expr: >-
          sum by (namespace, job, status) (rate(pico_proxy_requests_total{status=~"5.."}[5m]))
          / on (namespace, job) group_left ()
          (sum by (namespace, job) (rate(pico_proxy_requests_total[5m])) > 0) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of responses have status {{ $labels.status }}"
          description: >-
            If PicoFailures does not fire, the services themselves return these errors.
          runbook_url: https://pico.example/howto/alerts.html#picoservererrors
      - alert: PicoHighLatency
        # Excludes WebSockets, but not long downloads and event streams. If you have many, raise the threshold.
        expr: >-
          histogram_quantile(0.99, sum by (namespace, job, le)
          (rate(pico_proxy_request_latency_seconds_bucket{status!="101"}[5m]))) > 2.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1 % of requests take longer than {{ $value | humanizeDuration }}"
          description: >-
            The 99th percentile latency, up to the last byte of the response, has been above 2.5 s for ten minutes.
          runbook_url: https://pico.example/howto/alerts.html#picohighlatency
