"""OpenAPI Generator turns the description of the fleet's API into a client in Go, which uses a real node."""

from __future__ import annotations

import json

from tests.compat.case import InstallingTestCase
from tests.executables import tool
from tests.system.case import pico
from tests.system.fleets import ask
from tests.unit.node.fleet.memory_fleet import OPERATOR, Device
from tests.unit.node.tokens.signed_tokens import SECRET

PROGRAM = """package main

import (
	"context"
	"os"

	pico "example.com/pico"
)

func must[T any, R any](value T, _ R, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(what string, holds bool) {
	if !holds {
		panic(what)
	}
}

func main() {
	configuration := pico.NewConfiguration()
	configuration.Servers = pico.ServerConfigurations{{URL: os.Args[1]}}
	api := pico.NewAPIClient(configuration).DefaultAPI
	ctx := context.WithValue(context.Background(), pico.ContextAccessToken, os.Args[2])

	wanted := pico.NewInvitationRequest([]string{"api"})
	wanted.SetName("late")
	wanted.SetTenant("Acme Corp")
	invite := api.Invite(ctx).IdempotencyKey("order-7").InvitationRequest(*wanted)
	check("retry", must(invite.Execute()).Invitation == must(invite.Execute()).Invitation)
	check("invitations", len(must(api.ListInvitations(ctx).Tenant("Acme Corp").Execute()).Invitations) == 1)

	events := must(api.ListEvents(ctx).Execute())
	check("events", len(events.Events) == 1 && events.Cursor > 1<<40)
	check("cursor", len(must(api.ListEvents(ctx).After(events.Cursor).Execute()).Events) == 0)
	check("agents", len(must(api.ListAgents(ctx).Execute()).Agents) == 1)
	check("agent", must(api.ShowAgent(ctx, "hq").Execute()).State == "offline")
	check("usage", len(must(api.ListUsage(ctx).Execute()).Usage) == 0)
	check("connections", len(must(api.ListConnections(ctx).Execute()).Connections) == 0)
	check("database", must(api.ShowDatabase(ctx).Execute()).Problem == "")

	change := pico.NewAgentChange()
	change.SetPrivate(true)
	check("change", must(api.ChangeAgent(ctx, "hq").AgentChange(*change).Execute()).GetPrivate())
	check("removal", len(must(api.RemoveAgent(ctx, "hq").Execute()).Confirmed) == 1)
}
"""


class GeneratedClientTests(InstallingTestCase):
    def test_go_client_compiles_and_manages_a_fleet(self):
        tool("java", "default-jre-headless")
        keys = {"upstream.auth.hmac_secret_key": SECRET, "admin.auth.hmac_secret_key": SECRET}
        node = self.testbed.node({**keys, "state_dir": self.directory / "state"})
        url = f"http://127.0.0.1:{node.admin}"
        terms = ("hq", "--endpoint=api", f"--url=http://127.0.0.1:{node.upstream}", f"--server.url={url}", "-o", "json")
        invitation = json.loads(pico("fleet", "invite", *terms).stdout)["invitation"]
        self.assertEqual(ask(node, Device(invitation), joins=True).status, 200)
        generator = self.pip_install("openapi-generator-cli") / "openapi-generator-cli"
        options = ["--package-name=pico", "--git-host=example.com", "--global-property=apiTests=false"]
        self.run_command([generator, "generate", "-g", "go", "-i", f"{url}/fleet/openapi.json", *options])
        (self.directory / "go.mod").write_text("module example.com/pico\n\ngo 1.21\n")
        (self.directory / "example").mkdir()
        (self.directory / "example/main.go").write_text(PROGRAM)
        self.run_command([tool("go"), "run", "-mod=mod", "./example", url, OPERATOR])
