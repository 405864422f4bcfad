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
INSERT INTO public.agent_reports VALUES ('y88bv0chrd3y6q02rmc0', 'acme', 'http://127.0.0.1:8001', '{"url":"http://127.0.0.1:8001","update":{"unable":"runs in a container","installed":"0.3.0"}}');
INSERT INTO public.agent_reports VALUES ('vhc4jx7kxk63rvw7b6gn', 'acme', 'http://127.0.0.1:8001', '{"url":"http://127.0.0.1:8001","update":{"unable":"runs in a container","installed":"0.3.0"}}');
INSERT INTO public.agents VALUES ('vhc4jx7kxk63rvw7b6gn', 'acme', 'kept', 'iUod0VoRyWL0c3rBsd49_d-LapRh2YOpAOnp2ELaE_E', 'c5fukjs2yvht', '["kept"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.3.0', 1798481862.991309, 1798481862.991309, 0, 3, 1798481863.704037, NULL);
INSERT INTO public.agents VALUES ('y88bv0chrd3y6q02rmc0', 'acme', 'removed', 'S-aeyFhShjHT1eeMLFgHGG5XaolJNjigQTctjRVeDRo', 'qft68qzdx9jw', '["removed","lost"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.3.0', 1798481863.434338, 1798481863.434338, 1798481863, 4, 1798481863.878397, 1798481863.878397);
INSERT INTO public.daily_usage VALUES ('2026-12-28', 'acme', 'kept', '436debb51289135e', 1, 1, 0, 0, 15);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798481862992, 'vhc4jx7kxk63rvw7b6gn', 1798481863.753926, 1, 1798481868.786747);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798481863435, 'y88bv0chrd3y6q02rmc0', 1798481863.753926, 1, 1798481868.786747);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798481863879, 'y88bv0chrd3y6q02rmc0', 1798481864.120893, 0, 1798481864.120893);
INSERT INTO public.events VALUES (1798481862992, 'evt_b00eaa0509ed3b7e4ad05d16', 'agent.joined', 'acme', 'vhc4jx7kxk63rvw7b6gn', 1798481862.991309, 1798481862.991309, '{"agent_id":"vhc4jx7kxk63rvw7b6gn","tenant":"acme","name":"kept","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798481863435, 'evt_c858133853d3bb6cf7c34581', 'agent.joined', 'acme', 'y88bv0chrd3y6q02rmc0', 1798481863.434338, 1798481863.434338, '{"agent_id":"y88bv0chrd3y6q02rmc0","tenant":"acme","name":"removed","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798481863879, 'evt_e3a3ba0e875b1d3e0e5fa10a', 'agent.removed', 'acme', 'y88bv0chrd3y6q02rmc0', 1798481863.878397, 1798481863.878397, '{"agent_id":"y88bv0chrd3y6q02rmc0","tenant":"acme","name":"removed","labels":{"plan":"gold"}}');
INSERT INTO public.fleet VALUES ('0c06df99894d88b73d75f73d067ee55d', 6, 4, '');
INSERT INTO public.history VALUES (1798481863879, 1798481863.728746);
INSERT INTO public.invitations VALUES ('c5fukjs2yvht', 'efba7fbec51c03bc56d013f78a9fa86c3cb29f806c6bfe16bf73fbf053ea6e9d', 'acme', 'kept', '["kept","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798481862.812726, 1799086662.812726, NULL);
INSERT INTO public.invitations VALUES ('qft68qzdx9jw', '8756c5e304902fd25224e6b47fd25f9e0c0fb0e20db00e8eae2a30f726f14080', 'acme', 'removed', '["removed","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798481863.271434, 1799086663.271434, NULL);
INSERT INTO public.invitations VALUES ('8vcjn37rv4qp', 'f31c2c03746b733a9b0dac4d556361ec25e45c76288a55d1c123a9024eef7860', 'acme', 'late', '["late"]', '{"plan":"gold"}', 0, 0, '', 1, 0, 1798481864.011714, 1799086664.011714, NULL);
INSERT INTO public.paused_receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1, 1798481868.786747);
INSERT INTO public.presence VALUES ('vhc4jx7kxk63rvw7b6gn', 1, 'acme', 'kept', 1, 1798481863.148679, '127.0.0.1', 'vm', 'linux-amd64', '0.3.0', '["kept"]', 1, '{"online":true,"since":1798481863.148679,"seen":1798481864.1083522,"absences":[0.0],"failures":[0.0]}', NULL);
INSERT INTO public.receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798481863879, 1798481864.120893);
INSERT INTO public.reporters VALUES ('fc2570de5b6a3ed9', 'dpv7ztv', 1798481864.1450512, 5);
INSERT INTO public.visits VALUES ('fc2570de5b6a3ed9', 1, 'vhc4jx7kxk63rvw7b6gn', 1798481863.148679, NULL, '[{"address":"127.0.0.1","boot":"23b239a0b8cbe5d4","endpoint":"kept","host":"vm","node":"dpv7ztv","rtt_ms":1.4,"seen":"success","system":"linux-amd64","version":"0.3.0"}]');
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
