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
INSERT INTO public.agent_reports VALUES ('h3ne6nxckbft6ym95v2z', 'acme', 'http://127.0.0.1:8001', '{"url":"http://127.0.0.1:8001","update":{"unable":"runs in a container","installed":"0.5.0"}}');
INSERT INTO public.agent_reports VALUES ('udh67b7yk2namc79bjc5', 'acme', 'http://127.0.0.1:8001', '{"url":"http://127.0.0.1:8001","update":{"unable":"runs in a container","installed":"0.5.0"}}');
INSERT INTO public.agents VALUES ('h3ne6nxckbft6ym95v2z', 'acme', 'kept', 'akMJtvY7yuU0scf-AH6dXLt_PIzM7CulfnOe4aFMsCw', 'cbmwrnmyy3ue', '["kept"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.5.0', 1798684376.313466, 1798684376.313466, 0, 3, 1798684377.791756, NULL);
INSERT INTO public.agents VALUES ('udh67b7yk2namc79bjc5', 'acme', 'removed', 'lvnoOK8hi6m0QJ69WqBS8dcpy_g6NCm0bd63TIgrjCE', 'aa7qwedgvw8k', '["removed","lost"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.5.0', 1798684377.286427, 1798684377.286427, 1798684378, 4, 1798684378.547691, 1798684378.547691);
INSERT INTO public.daily_usage VALUES ('2026-12-31', 'acme', 'kept', 'c1257351554417cb', 1, 1, 0, 0, 15);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798684376314, 'h3ne6nxckbft6ym95v2z', 1798684376.683515, 1, 1798684381.735181);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798684377287, 'udh67b7yk2namc79bjc5', 1798684377.315389, 0, 1798684377.315389);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798684378548, 'udh67b7yk2namc79bjc5', 1798684378.976323, 0, 1798684378.976323);
INSERT INTO public.endpoint_names VALUES ('h3ne6nxckbft6ym95v2z', 'served', 'acme', 'kept');
INSERT INTO public.endpoint_names VALUES ('udh67b7yk2namc79bjc5', 'served', 'acme', 'removed');
INSERT INTO public.events VALUES (1798684376314, 'evt_883fd167396a5fb6e5f90fec', 'agent.joined', 'acme', 'h3ne6nxckbft6ym95v2z', 1798684376.313466, 1798684376.313466, '{"agent_id":"h3ne6nxckbft6ym95v2z","tenant":"acme","name":"kept","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798684377287, 'evt_4172b1403e45e755dd94e15e', 'agent.joined', 'acme', 'udh67b7yk2namc79bjc5', 1798684377.286427, 1798684377.286427, '{"agent_id":"udh67b7yk2namc79bjc5","tenant":"acme","name":"removed","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798684378548, 'evt_84589d2088e6a72b4145beaf', 'agent.removed', 'acme', 'udh67b7yk2namc79bjc5', 1798684378.547691, 1798684378.547691, '{"agent_id":"udh67b7yk2namc79bjc5","tenant":"acme","name":"removed","labels":{"plan":"gold"},"by":"root"}');
INSERT INTO public.fleet VALUES ('1e5ec5050275332350324aaacea87c57', 8, 4, '');
INSERT INTO public.history VALUES (1798684378548, 1798684376.660222);
INSERT INTO public.invitation_authors VALUES ('cbmwrnmyy3ue', 'acme', 'root', '');
INSERT INTO public.invitation_authors VALUES ('aa7qwedgvw8k', 'acme', 'root', '');
INSERT INTO public.invitation_authors VALUES ('7yqtngxz6t27', 'acme', 'root', '');
INSERT INTO public.invitations VALUES ('cbmwrnmyy3ue', '513ea13caed599e2efee5f8545b2087f1ceb83652524ff824913f3bd9767d9d9', 'acme', 'kept', '["kept","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798684375.919579, 1799289175.919579, NULL);
INSERT INTO public.invitations VALUES ('aa7qwedgvw8k', 'e88173cbdb0181cc42df1c9a711c4d4520becdc56487a62e650b09791e829c66', 'acme', 'removed', '["removed","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798684376.915214, 1799289176.915214, NULL);
INSERT INTO public.invitations VALUES ('7yqtngxz6t27', 'cf2477b1426f6c4a321c1fe2b5d654a98e08d821d36cd10cdb82ab1cd8dfc8bc', 'acme', 'late', '["late"]', '{"plan":"gold"}', 0, 0, '', 1, 0, 1798684378.784427, 1799289178.784427, NULL);
INSERT INTO public.paused_receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1, 1798684381.735181);
INSERT INTO public.presence VALUES ('h3ne6nxckbft6ym95v2z', 1, 'acme', 'kept', 1, 1798684376.7028043, '127.0.0.1', 'vm', 'linux-amd64', '0.5.0', '["kept"]', 1, '{"online":true,"since":1798684376.7028043,"seen":1798684378.9527004,"absences":[0.0],"failures":[0.0]}', NULL);
INSERT INTO public.receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798684378548, 1798684378.976323);
INSERT INTO public.reporters VALUES ('f3c09cf06f8776a2', 'ttdfsap', 1798684379.0547028, 8);
INSERT INTO public.visits VALUES ('f3c09cf06f8776a2', 1, 'h3ne6nxckbft6ym95v2z', 1798684376.7028043, NULL, '[{"address":"127.0.0.1","boot":"5ea1e0a4e0b3e50d","endpoint":"","host":"vm","node":"ttdfsap","rtt_ms":2.8,"system":"linux-amd64","version":"0.5.0"},{"address":"127.0.0.1","boot":"5ea1e0a4e0b3e50d","endpoint":"kept","host":"vm","node":"ttdfsap","rtt_ms":2.8,"seen":"success","system":"linux-amd64","version":"0.5.0"}]');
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
