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
CREATE TABLE public.visits (
    reporter text NOT NULL,
    number bigint NOT NULL,
    agent text NOT NULL,
    opened double precision NOT NULL,
    closed double precision,
    tunnels text NOT NULL
);
INSERT INTO public.agent_reports VALUES ('mytv79ph8u6fwa2ukf0b', 'acme', 'http://127.0.0.1:8001', '{"url":"http://127.0.0.1:8001","update":{"unable":"runs in a container","installed":"0.4.0"}}');
INSERT INTO public.agent_reports VALUES ('vteqtj5pkx3ahcff8jpn', 'acme', 'http://127.0.0.1:8001', '{"url":"http://127.0.0.1:8001","update":{"unable":"runs in a container","installed":"0.4.0"}}');
INSERT INTO public.agents VALUES ('mytv79ph8u6fwa2ukf0b', 'acme', 'kept', 'V7cYyNmT6J3BMgO0yEQ9ipRIBuMZcA2qXE-I6PyziuE', 'nr46bbbpvyan', '["kept"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.4.0', 1798564207.177422, 1798564207.177422, 0, 3, 1798564207.860139, NULL);
INSERT INTO public.agents VALUES ('vteqtj5pkx3ahcff8jpn', 'acme', 'removed', '86YWoOC84Qd-RZxckynhHic9bNOBAUxhN9d4zTvVPVI', 'wqpme3mnb52p', '["removed","lost"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.4.0', 1798564207.603317, 1798564207.603317, 1798564208, 4, 1798564208.827675, 1798564208.827675);
INSERT INTO public.daily_usage VALUES ('2026-12-29', 'acme', 'kept', 'fc66131a77c91dbb', 1, 1, 0, 0, 15);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798564207178, 'mytv79ph8u6fwa2ukf0b', 1798564207.92209, 1, 1798564212.93523);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798564207604, 'vteqtj5pkx3ahcff8jpn', 1798564207.92209, 1, 1798564212.93523);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798564208828, 'vteqtj5pkx3ahcff8jpn', 1798564209.026422, 0, 1798564209.026422);
INSERT INTO public.events VALUES (1798564207178, 'evt_04384f49ecf837e6d4bf24f9', 'agent.joined', 'acme', 'mytv79ph8u6fwa2ukf0b', 1798564207.177422, 1798564207.177422, '{"agent_id":"mytv79ph8u6fwa2ukf0b","tenant":"acme","name":"kept","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798564207604, 'evt_e58225648f9b9ece0caee647', 'agent.joined', 'acme', 'vteqtj5pkx3ahcff8jpn', 1798564207.603317, 1798564207.603317, '{"agent_id":"vteqtj5pkx3ahcff8jpn","tenant":"acme","name":"removed","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798564208828, 'evt_086bac613021e070914011d4', 'agent.removed', 'acme', 'vteqtj5pkx3ahcff8jpn', 1798564208.827675, 1798564208.827675, '{"agent_id":"vteqtj5pkx3ahcff8jpn","tenant":"acme","name":"removed","labels":{"plan":"gold"}}');
INSERT INTO public.fleet VALUES ('5aca014e995c34add16978b01fa29036', 6, 4, '');
INSERT INTO public.history VALUES (1798564208828, 1798564207.910467);
INSERT INTO public.invitations VALUES ('nr46bbbpvyan', '885d84c745edc6dc0530e107f1f1295cb75a34c22c055199647881dfbb6c9493', 'acme', 'kept', '["kept","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798564207.050253, 1799169007.050253, NULL);
INSERT INTO public.invitations VALUES ('wqpme3mnb52p', '961e83fa525ec0e32c8e817329b8ab04d869a333e200ec4d920babd1b19f40f5', 'acme', 'removed', '["removed","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798564207.465747, 1799169007.465747, NULL);
INSERT INTO public.invitations VALUES ('dxpvthtcqcvk', '0bd004054038f0746b72995c753a365a25df4c31948829bf27ca546679159ff7', 'acme', 'late', '["late"]', '{"plan":"gold"}', 0, 0, '', 1, 0, 1798564208.939366, 1799169008.939366, NULL);
INSERT INTO public.paused_receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1, 1798564212.93523);
INSERT INTO public.presence VALUES ('mytv79ph8u6fwa2ukf0b', 1, 'acme', 'kept', 1, 1798564207.3397536, '127.0.0.1', 'vm', 'linux-amd64', '0.4.0', '["kept"]', 1, '{"online":true,"since":1798564207.3397536,"seen":1798564209.0177286,"absences":[0.0],"failures":[0.0]}', NULL);
INSERT INTO public.receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798564208828, 1798564209.026422);
INSERT INTO public.reporters VALUES ('b9a86d304d5cc8bd', 'gu4hv2k', 1798564209.0505476, 6);
INSERT INTO public.visits VALUES ('b9a86d304d5cc8bd', 1, 'mytv79ph8u6fwa2ukf0b', 1798564207.3397536, NULL, '[{"address":"127.0.0.1","boot":"69620853b5ce6771","endpoint":"kept","host":"vm","node":"gu4hv2k","rtt_ms":1.6,"seen":"success","system":"linux-amd64","version":"0.4.0"}]');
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
ALTER TABLE ONLY public.events
    ADD CONSTRAINT events_id_key UNIQUE (id);
ALTER TABLE ONLY public.events
    ADD CONSTRAINT events_pkey PRIMARY KEY (number);
ALTER TABLE ONLY public.fleet
    ADD CONSTRAINT fleet_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.history
    ADD CONSTRAINT history_pkey PRIMARY KEY (last_event);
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
ALTER TABLE ONLY public.reporters
    ADD CONSTRAINT reporters_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.restores
    ADD CONSTRAINT restores_pkey PRIMARY KEY (changes);
ALTER TABLE ONLY public.rollouts
    ADD CONSTRAINT rollouts_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.visits
    ADD CONSTRAINT visits_pkey PRIMARY KEY (reporter, number);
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
CREATE INDEX invitations_by_name ON public.invitations USING btree (tenant, name);
CREATE INDEX invitations_of_tenant ON public.invitations USING btree (tenant, id);
CREATE INDEX presence_due ON public.presence USING btree (due) WHERE (due IS NOT NULL);
CREATE INDEX presence_in_order ON public.presence USING btree (online, tenant, name, agent);
CREATE INDEX presence_of_copies ON public.presence USING btree (tenant, name) WHERE (machines > 1);
CREATE INDEX presence_of_tenant ON public.presence USING btree (tenant, online, name, agent);
CREATE INDEX removed_agents ON public.agents USING btree (tenant, name) WHERE (removed IS NOT NULL);
CREATE INDEX restricted_agents ON public.agents USING btree (revision) WHERE (restricted IS NOT NULL);
CREATE INDEX updates_by_state ON public.agent_updates USING btree (rollout, state, due);
CREATE INDEX updates_of_rollout ON public.agent_updates USING btree (rollout, agent);
CREATE INDEX usage_of_tenant ON public.daily_usage USING btree (tenant, endpoint, day);
CREATE INDEX visits_of_agent ON public.visits USING btree (agent);
