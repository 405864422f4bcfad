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
CREATE TABLE public.visits (
    reporter text NOT NULL,
    number bigint NOT NULL,
    agent text NOT NULL,
    opened double precision NOT NULL,
    closed double precision,
    tunnels text NOT NULL
);
INSERT INTO public.agents VALUES ('nq4n7gwfygv40snvncb8', 'acme', 'kept', 'IzVOMbbviJDFix_oV5iEGte6zjZOBmFECoyktHFtLow', '0h008s2y5dxs', '["kept"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.2.0', 1798432839.238767, 1798432839.238767, 0, 3, 1798432842.110721, NULL);
INSERT INTO public.agents VALUES ('emr7ux3ecn2atdv32h8b', 'acme', 'removed', 'WRuWrBJKoKGTJcE4nWgUtyr4Pqfswp25IjPHyn9umxs', 'chxgzp2yhm3e', '["removed","lost"]', '{"plan":"gold"}', 0, 0, 'vm', 'linux-amd64', '0.2.0', 1798432841.242631, 1798432841.242631, 1798432842, 4, 1798432842.59888, 1798432842.59888);
INSERT INTO public.daily_usage VALUES ('2026-12-28', 'acme', 'kept', 'b02fcfba5569f323', 1, 1, 0, 0, 15);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798432839239, 'nq4n7gwfygv40snvncb8', 1798432839.558728, 1, 1798432844.614486);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798432841243, 'emr7ux3ecn2atdv32h8b', 1798432841.349336, 1, 1798432846.38667);
INSERT INTO public.deliveries VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798432842599, 'emr7ux3ecn2atdv32h8b', 1798432843.195928, 0, 1798432843.195928);
INSERT INTO public.events VALUES (1798432839239, 'evt_3ee5beb3fe07eb2a75c47925', 'agent.joined', 'acme', 'nq4n7gwfygv40snvncb8', 1798432839.238767, 1798432839.238767, '{"agent_id":"nq4n7gwfygv40snvncb8","tenant":"acme","name":"kept","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798432841243, 'evt_c1857252a556d54211e17763', 'agent.joined', 'acme', 'emr7ux3ecn2atdv32h8b', 1798432841.242631, 1798432841.242631, '{"agent_id":"emr7ux3ecn2atdv32h8b","tenant":"acme","name":"removed","labels":{"plan":"gold"}}');
INSERT INTO public.events VALUES (1798432842599, 'evt_f8de79c7ce3a7b0c6f45a705', 'agent.removed', 'acme', 'emr7ux3ecn2atdv32h8b', 1798432842.59888, 1798432842.59888, '{"agent_id":"emr7ux3ecn2atdv32h8b","tenant":"acme","name":"removed","labels":{"plan":"gold"}}');
INSERT INTO public.fleet VALUES ('f60d236dfbdbc15e578d940589c91605', 2, 4, '');
INSERT INTO public.history VALUES (1798432842599, 1798432838.925031);
INSERT INTO public.invitations VALUES ('0h008s2y5dxs', '9128eb75c612131421dd04856548ab600c13611c8b8fea9e686894c6522fbc31', 'acme', 'kept', '["kept","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798432838.451165, 1799037638.451165, NULL);
INSERT INTO public.invitations VALUES ('chxgzp2yhm3e', '096e483b0a755e59a4b5462e5e14449e498cd70bc8abd610cc0f9a39899fa97c', 'acme', 'removed', '["removed","lost"]', '{"plan":"gold"}', 0, 0, '', 1, 1, 1798432840.222685, 1799037640.222685, NULL);
INSERT INTO public.invitations VALUES ('gm0t0mdfzu4w', 'ecfa9612a318d57c368c67ce9f9bdd6ae4e3420f86a9454a498feb5d1f91115b', 'acme', 'late', '["late"]', '{"plan":"gold"}', 0, 0, '', 1, 0, 1798432843.107094, 1799037643.107094, NULL);
INSERT INTO public.presence VALUES ('nq4n7gwfygv40snvncb8', 1, 'acme', 'kept', 1, 1798432839.8891532, '127.0.0.1', 'vm', 'linux-amd64', '0.2.0', '["kept"]', 1, '{"online":true,"since":1798432839.8891532,"seen":1798432843.5582676,"absences":[0.0],"failures":[0.0]}', NULL);
INSERT INTO public.receivers VALUES ('b634077080cd3bcb7edc1b42db7e25bf', 1798432842599, 1798432843.195928);
INSERT INTO public.reporters VALUES ('1db9fe6fccafa235', 'ytlag9h', 1798432843.7225912, 10);
INSERT INTO public.visits VALUES ('1db9fe6fccafa235', 1, 'nq4n7gwfygv40snvncb8', 1798432839.8891532, NULL, '[{"address":"127.0.0.1","boot":"23b239a0b8cbe5d4","endpoint":"kept","host":"vm","node":"ytlag9h","problem":"","rtt_ms":1.6,"system":"linux-amd64","version":"0.2.0"}]');
ALTER TABLE ONLY public.agents
    ADD CONSTRAINT agents_key_key UNIQUE (key);
ALTER TABLE ONLY public.agents
    ADD CONSTRAINT agents_pkey PRIMARY KEY (id);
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
ALTER TABLE ONLY public.invitations
    ADD CONSTRAINT invitations_hash_key UNIQUE (hash);
ALTER TABLE ONLY public.invitations
    ADD CONSTRAINT invitations_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.presence
    ADD CONSTRAINT presence_pkey PRIMARY KEY (agent);
ALTER TABLE ONLY public.receivers
    ADD CONSTRAINT receivers_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.reporters
    ADD CONSTRAINT reporters_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.visits
    ADD CONSTRAINT visits_pkey PRIMARY KEY (reporter, number);
CREATE UNIQUE INDEX agents_by_name ON public.agents USING btree (tenant, name) WHERE (removed IS NULL);
CREATE INDEX deliveries_due ON public.deliveries USING btree (receiver, due, event);
CREATE INDEX deliveries_of_agent ON public.deliveries USING btree (receiver, agent, event);
CREATE INDEX ephemeral_agents ON public.agents USING btree (renewed) WHERE (ephemeral = 1);
CREATE INDEX events_by_age ON public.events USING btree (recorded);
CREATE INDEX events_of_agent ON public.events USING btree (agent, number);
CREATE INDEX events_of_tenant ON public.events USING btree (tenant, number);
CREATE INDEX invitations_of_tenant ON public.invitations USING btree (tenant, id);
CREATE INDEX presence_due ON public.presence USING btree (due) WHERE (due IS NOT NULL);
CREATE INDEX presence_in_order ON public.presence USING btree (online, tenant, name, agent);
CREATE INDEX presence_of_copies ON public.presence USING btree (tenant, name) WHERE (machines > 1);
CREATE INDEX presence_of_tenant ON public.presence USING btree (tenant, online, name, agent);
CREATE INDEX removed_agents ON public.agents USING btree (tenant, name) WHERE (removed IS NOT NULL);
CREATE INDEX restricted_agents ON public.agents USING btree (revision) WHERE (restricted IS NOT NULL);
CREATE INDEX usage_of_tenant ON public.daily_usage USING btree (tenant, endpoint, day);
CREATE INDEX visits_of_agent ON public.visits USING btree (agent);
