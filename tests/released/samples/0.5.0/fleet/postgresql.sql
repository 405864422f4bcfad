SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE public.agent_instructions (
    agent text NOT NULL,
    tenant text NOT NULL,
    revision bigint NOT NULL,
    changed bigint NOT NULL,
    expires double precision,
    data text NOT NULL
);
CREATE TABLE public.agent_reports (
    agent text NOT NULL,
    tenant text NOT NULL,
    url text NOT NULL,
    data text NOT NULL
);
CREATE TABLE public.agent_updates (
    agent text NOT NULL,
    tenant text NOT NULL,
    rollout bigint NOT NULL,
    version text NOT NULL,
    state text NOT NULL,
    problem text NOT NULL,
    former text NOT NULL,
    attempt text NOT NULL,
    due double precision NOT NULL
);
CREATE TABLE public.agents (
    id text NOT NULL,
    tenant text NOT NULL,
    name text NOT NULL,
    key text,
    invitation text NOT NULL,
    endpoints text NOT NULL,
    labels text NOT NULL,
    ports bigint NOT NULL,
    ephemeral bigint NOT NULL,
    host text NOT NULL,
    system text NOT NULL,
    version text NOT NULL,
    joined double precision NOT NULL,
    renewed double precision NOT NULL,
    generation bigint NOT NULL,
    revision bigint NOT NULL,
    restricted double precision,
    removed double precision
);
CREATE TABLE public.client_connections (
    id text NOT NULL,
    revision bigint NOT NULL,
    tenant text NOT NULL,
    protocol text NOT NULL,
    started double precision NOT NULL,
    seen double precision NOT NULL,
    endpoint text NOT NULL,
    agent_id text NOT NULL,
    agent text NOT NULL,
    subject text NOT NULL,
    token_id text NOT NULL,
    client text NOT NULL,
    reporter text NOT NULL,
    requests bigint NOT NULL,
    bytes_in bigint NOT NULL,
    bytes_out bigint NOT NULL
);
CREATE TABLE public.daily_usage (
    day text NOT NULL,
    tenant text NOT NULL,
    endpoint text NOT NULL,
    writer text NOT NULL,
    revision bigint NOT NULL,
    requests bigint NOT NULL,
    connections bigint NOT NULL,
    bytes_in bigint NOT NULL,
    bytes_out bigint NOT NULL
);
CREATE TABLE public.deliveries (
    receiver text NOT NULL,
    event bigint NOT NULL,
    agent text NOT NULL,
    queued double precision NOT NULL,
    attempts bigint NOT NULL,
    due double precision NOT NULL
);
CREATE TABLE public.endpoint_names (
    owner text NOT NULL,
    source text NOT NULL,
    tenant text NOT NULL,
    endpoint text NOT NULL
);
CREATE TABLE public.events (
    number bigint NOT NULL,
    id text NOT NULL,
    type text NOT NULL,
    tenant text NOT NULL,
    agent text NOT NULL,
    happened double precision NOT NULL,
    recorded double precision NOT NULL,
    data text NOT NULL
);
CREATE TABLE public.fleet (
    id text NOT NULL,
    version bigint NOT NULL,
    changes bigint NOT NULL,
    replaces text NOT NULL
);
CREATE TABLE public.history (
    last_event bigint NOT NULL,
    resumed double precision NOT NULL
);
CREATE TABLE public.invitation_authors (
    invitation text NOT NULL,
    tenant text NOT NULL,
    subject text NOT NULL,
    subject_tenant text NOT NULL
);
CREATE TABLE public.invitation_services (
    invitation text NOT NULL,
    tenant text NOT NULL,
    data text NOT NULL
);
CREATE TABLE public.invitations (
    id text NOT NULL,
    hash text NOT NULL,
    tenant text NOT NULL,
    name text NOT NULL,
    endpoints text NOT NULL,
    labels text NOT NULL,
    ports bigint NOT NULL,
    ephemeral bigint NOT NULL,
    replaces text NOT NULL,
    uses bigint NOT NULL,
    used bigint NOT NULL,
    created double precision NOT NULL,
    expires double precision NOT NULL,
    withdrawn double precision
);
CREATE TABLE public.paused_receivers (
    id text NOT NULL,
    failures bigint NOT NULL,
    resumes double precision NOT NULL
);
CREATE TABLE public.presence (
    agent text NOT NULL,
    joined bigint NOT NULL,
    tenant text NOT NULL,
    name text NOT NULL,
    online bigint DEFAULT 0 NOT NULL,
    since double precision,
    address text DEFAULT ''::text NOT NULL,
    host text DEFAULT ''::text NOT NULL,
    system text DEFAULT ''::text NOT NULL,
    version text DEFAULT ''::text NOT NULL,
    serves text DEFAULT '[]'::text NOT NULL,
    machines bigint DEFAULT 0 NOT NULL,
    state text DEFAULT '{}'::text NOT NULL,
    due double precision
);
CREATE TABLE public.receivers (
    id text NOT NULL,
    last_event bigint NOT NULL,
    used double precision NOT NULL
);
CREATE TABLE public.replica_marks (
    owner text NOT NULL,
    tenant text NOT NULL,
    endpoint text NOT NULL
);
CREATE TABLE public.reporters (
    id text NOT NULL,
    node text NOT NULL,
    heartbeat double precision NOT NULL,
    reports bigint NOT NULL
);
CREATE TABLE public.restores (
    changes bigint NOT NULL,
    accepted double precision NOT NULL
);
CREATE TABLE public.rollouts (
    id bigint NOT NULL,
    tenant text NOT NULL,
    version text NOT NULL,
    back bigint NOT NULL,
    scope text NOT NULL,
    subject text NOT NULL,
    created double precision NOT NULL,
    size bigint NOT NULL,
    settle bigint NOT NULL,
    state text NOT NULL,
    reason text NOT NULL,
    resumed bigint NOT NULL,
    successes bigint NOT NULL,
    strikes bigint NOT NULL,
    busy bigint NOT NULL
);
CREATE TABLE public.unknown_agents (
    id text NOT NULL,
    tenant text NOT NULL,
    name text NOT NULL,
    key text NOT NULL,
    expires bigint NOT NULL,
    claims text NOT NULL,
    seen double precision NOT NULL,
    adopted bigint NOT NULL
);
CREATE TABLE public.visits (
    reporter text NOT NULL,
    number bigint NOT NULL,
    agent text NOT NULL,
    opened double precision NOT NULL,
    closed double precision,
    tunnels text NOT NULL
);
INSERT INTO public.agent_reports VALUES ('2ek9qq46qm4ugre9w4mk', 'acme', 'http://127.0.0.1:8001', '{"url":"http://127.0.0.1:8001","update":{"unable":"runs in a container","installed":"0.5.0"}}');
INSERT INTO public.agent_reports VALUES ('7befdnactssj5y75mc37', 'acme', 'http://127.0.0.1:8001', '{"url":"http://127.0.0.1:8001","update":{"unable":"runs in a container","installed":"0.5.0"}}');
INSERT INTO public.agents VALUES ('2ek9qq46qm4ugre9w4mk', 'acme', 'kept', 'zN5TJM4MpIkPdZVTv7tpLnowpB9e875MkMc_b5k1RpM', 'bxjneer27prr', '["kept"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.5.0', 1798687652.750973, 1798687652.750973, 0, 3, 1798687653.632915, NULL);
INSERT INTO public.agents VALUES ('7befdnactssj5y75mc37', 'acme', 'removed', 'tu1jHIzmEqjv3UmBB5d49TfU2rtOLiJHFmxpsM7WowE', 'qx6eskkgk6pw', '["removed","lost"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.5.0', 1798687653.308851, 1798687653.308851, 1798687654, 4, 1798687654.478663, 1798687654.478663);
INSERT INTO public.daily_usage VALUES ('2026-12-31', 'acme', 'kept', 'd60535952c8ee9c4', 1, 1, 0, 0, 15);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798687652751, '2ek9qq46qm4ugre9w4mk', 1798687653.381266, 1, 1798687658.414125);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798687653309, '7befdnactssj5y75mc37', 1798687653.381266, 1, 1798687658.414125);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798687654479, '7befdnactssj5y75mc37', 1798687654.567545, 0, 1798687654.567545);
INSERT INTO public.endpoint_names VALUES ('2ek9qq46qm4ugre9w4mk', 'served', 'acme', 'kept');
INSERT INTO public.endpoint_names VALUES ('7befdnactssj5y75mc37', 'served', 'acme', 'removed');
INSERT INTO public.events VALUES (1798687652751, 'evt_54b15d0bcbd2175b28003606', 'agent.joined', 'acme', '2ek9qq46qm4ugre9w4mk', 1798687652.750973, 1798687652.750973, '{"agent_id":"2ek9qq46qm4ugre9w4mk","tenant":"acme","name":"kept","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798687653309, 'evt_891666afb22af446cd6b989d', 'agent.joined', 'acme', '7befdnactssj5y75mc37', 1798687653.308851, 1798687653.308851, '{"agent_id":"7befdnactssj5y75mc37","tenant":"acme","name":"removed","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798687654479, 'evt_7746d83ee72d4c72450792e7', 'agent.removed', 'acme', '7befdnactssj5y75mc37', 1798687654.478663, 1798687654.478663, '{"agent_id":"7befdnactssj5y75mc37","tenant":"acme","name":"removed","labels":{"plan":"gold"},"by":"root"}');
INSERT INTO public.fleet VALUES ('b5c7b39ef3deb723998e209067de6db2', 8, 4, '');
INSERT INTO public.history VALUES (1798687654479, 1798687653.35907);
INSERT INTO public.invitation_authors VALUES ('bxjneer27prr', 'acme', 'root', '');
INSERT INTO public.invitation_authors VALUES ('qx6eskkgk6pw', 'acme', 'root', '');
INSERT INTO public.invitation_authors VALUES ('tut3se7x7gxb', 'acme', 'root', '');
INSERT INTO public.invitations VALUES ('bxjneer27prr', '82a90edc345b708d76f90c2e9800b782b41538f57a5150e107b83b76dcc240c6', 'acme', 'kept', '["kept","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798687652.51921, 1799292452.51921, NULL);
INSERT INTO public.invitations VALUES ('qx6eskkgk6pw', 'd8e00185925676a286d952569e6dc8b41667a12abebfe9ed40313aabfb945192', 'acme', 'removed', '["removed","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798687653.095273, 1799292453.095273, NULL);
INSERT INTO public.invitations VALUES ('tut3se7x7gxb', 'f97eb24c044cbf8a988de1d9de4ea31e17d0da9c592a1b73bbaa06ddd74b9795', 'acme', 'late', '["late"]', '{"plan":"gold"}', 0, 0, '', 1, 0, 1798687654.648528, 1799292454.648528, NULL);
INSERT INTO public.paused_receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1, 1798687658.414125);
INSERT INTO public.presence VALUES ('2ek9qq46qm4ugre9w4mk', 1, 'acme', 'kept', 1, 1798687652.9504263, '127.0.0.1', 'vm', 'linux-amd64', '0.5.0', '["kept"]', 1, '{"online":true,"since":1798687652.9504263,"seen":1798687654.7642689,"absences":[0.0],"failures":[0.0]}', NULL);
INSERT INTO public.receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798687654479, 1798687654.567545);
INSERT INTO public.reporters VALUES ('7dbfd8969f7911c1', 'iyzp054', 1798687654.811296, 7);
INSERT INTO public.visits VALUES ('7dbfd8969f7911c1', 1, '2ek9qq46qm4ugre9w4mk', 1798687652.9504263, NULL, '[{"address":"127.0.0.1","boot":"5ea1e0a4e0b3e50d","endpoint":"","host":"vm","node":"iyzp054","rtt_ms":2.4,"system":"linux-amd64","version":"0.5.0"},{"address":"127.0.0.1","boot":"5ea1e0a4e0b3e50d","endpoint":"kept","host":"vm","node":"iyzp054","rtt_ms":2.4,"seen":"success","system":"linux-amd64","version":"0.5.0"}]');
ALTER TABLE ONLY public.agent_instructions
    ADD CONSTRAINT agent_instructions_pkey PRIMARY KEY (agent);
ALTER TABLE ONLY public.agent_reports
    ADD CONSTRAINT agent_reports_pkey PRIMARY KEY (agent);
ALTER TABLE ONLY public.agent_updates
    ADD CONSTRAINT agent_updates_pkey PRIMARY KEY (agent);
ALTER TABLE ONLY public.agents
    ADD CONSTRAINT agents_key_key UNIQUE (key);
ALTER TABLE ONLY public.agents
    ADD CONSTRAINT agents_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.client_connections
    ADD CONSTRAINT client_connections_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.daily_usage
    ADD CONSTRAINT daily_usage_pkey PRIMARY KEY (day, tenant, endpoint, writer);
ALTER TABLE ONLY public.deliveries
    ADD CONSTRAINT deliveries_pkey PRIMARY KEY (receiver, event);
ALTER TABLE ONLY public.endpoint_names
    ADD CONSTRAINT endpoint_names_pkey PRIMARY KEY (owner, source, endpoint);
ALTER TABLE ONLY public.events
    ADD CONSTRAINT events_id_key UNIQUE (id);
ALTER TABLE ONLY public.events
    ADD CONSTRAINT events_pkey PRIMARY KEY (number);
ALTER TABLE ONLY public.fleet
    ADD CONSTRAINT fleet_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.history
    ADD CONSTRAINT history_pkey PRIMARY KEY (last_event);
ALTER TABLE ONLY public.invitation_authors
    ADD CONSTRAINT invitation_authors_pkey PRIMARY KEY (invitation);
ALTER TABLE ONLY public.invitation_services
    ADD CONSTRAINT invitation_services_pkey PRIMARY KEY (invitation);
ALTER TABLE ONLY public.invitations
    ADD CONSTRAINT invitations_hash_key UNIQUE (hash);
ALTER TABLE ONLY public.invitations
    ADD CONSTRAINT invitations_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.paused_receivers
    ADD CONSTRAINT paused_receivers_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.presence
    ADD CONSTRAINT presence_pkey PRIMARY KEY (agent);
ALTER TABLE ONLY public.receivers
    ADD CONSTRAINT receivers_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.replica_marks
    ADD CONSTRAINT replica_marks_pkey PRIMARY KEY (owner, endpoint);
ALTER TABLE ONLY public.reporters
    ADD CONSTRAINT reporters_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.restores
    ADD CONSTRAINT restores_pkey PRIMARY KEY (changes);
ALTER TABLE ONLY public.rollouts
    ADD CONSTRAINT rollouts_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.unknown_agents
    ADD CONSTRAINT unknown_agents_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.visits
    ADD CONSTRAINT visits_pkey PRIMARY KEY (reporter, number);
CREATE INDEX agents_by_folded_tenant ON public.agents USING btree (lower(tenant));
CREATE UNIQUE INDEX agents_by_name ON public.agents USING btree (tenant, name) WHERE (removed IS NULL);
CREATE INDEX agents_of_invitation ON public.agents USING btree (invitation) WHERE (removed IS NULL);
CREATE INDEX busy_rollouts ON public.rollouts USING btree (id) WHERE (busy = 1);
CREATE INDEX changed_instructions ON public.agent_instructions USING btree (changed);
CREATE INDEX connections_by_age ON public.client_connections USING btree (started, id);
CREATE INDEX connections_of_agent ON public.client_connections USING btree (tenant, agent, started, id);
CREATE INDEX connections_of_tenant ON public.client_connections USING btree (tenant, started, id);
CREATE INDEX deliveries_due ON public.deliveries USING btree (receiver, due, event);
CREATE INDEX deliveries_of_agent ON public.deliveries USING btree (receiver, agent, event);
CREATE INDEX dropped_connections ON public.client_connections USING btree (tenant) WHERE (protocol = 'dropped'::text);
CREATE INDEX ephemeral_agents ON public.agents USING btree (renewed) WHERE (ephemeral = 1);
CREATE INDEX events_by_age ON public.events USING btree (recorded);
CREATE INDEX events_of_agent ON public.events USING btree (agent, number);
CREATE INDEX events_of_tenant ON public.events USING btree (tenant, number);
CREATE INDEX expiring_instructions ON public.agent_instructions USING btree (expires) WHERE (expires IS NOT NULL);
CREATE INDEX invitations_by_folded_tenant ON public.invitations USING btree (lower(tenant));
CREATE INDEX invitations_by_name ON public.invitations USING btree (tenant, name);
CREATE INDEX invitations_of_tenant ON public.invitations USING btree (tenant, id);
CREATE INDEX marks_of_names ON public.replica_marks USING btree (tenant, endpoint);
CREATE INDEX owners_of_names ON public.endpoint_names USING btree (tenant, endpoint, owner);
CREATE INDEX presence_due ON public.presence USING btree (due) WHERE (due IS NOT NULL);
CREATE INDEX presence_in_order ON public.presence USING btree (online, tenant, name, agent);
CREATE INDEX presence_of_copies ON public.presence USING btree (tenant, name) WHERE (machines > 1);
CREATE INDEX presence_of_tenant ON public.presence USING btree (tenant, online, name, agent);
CREATE INDEX removed_agents ON public.agents USING btree (tenant, name) WHERE (removed IS NOT NULL);
CREATE INDEX restricted_agents ON public.agents USING btree (revision) WHERE (restricted IS NOT NULL);
CREATE INDEX unknown_by_key ON public.unknown_agents USING btree (key);
CREATE INDEX updates_by_state ON public.agent_updates USING btree (rollout, state, due);
CREATE INDEX updates_of_rollout ON public.agent_updates USING btree (rollout, agent);
CREATE INDEX usage_of_tenant ON public.daily_usage USING btree (tenant, endpoint, day);
CREATE INDEX visits_of_agent ON public.visits USING btree (agent);
