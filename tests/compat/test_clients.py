"""Clients for Java and Node.js, which reach two customers through the gateway and through SSH."""

from __future__ import annotations

import subprocess

from tests.compat.case import InstallingTestCase
from tests.executables import tool
from tests.system.case import run
from tests.system.customers import CUSTOMERS, DATABASE_LOGIN, Company, recipe, token
from tests.system.raw_services import LARGE, NamedEcho
from tests.system.ssh_connect import ALL_CUSTOMERS

_ARTIFACTS = (
    "org.postgresql:postgresql:42.7.15",
    "com.fasterxml.jackson.core:jackson-databind:2.22.4",
    "com.zaxxer:HikariCP:7.1.0",
    "org.apache.sshd:sshd-core:2.20.1",
)

# Before the second query of each program, its pool has lost both its connection and the address.
_JDBC = """
import com.fasterxml.jackson.databind.ObjectMapper;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.net.*;
import java.net.http.*;
import java.sql.*;
import org.postgresql.ds.PGSimpleDataSource;

class Query {
    public static void main(String[] arguments) throws Exception {
        RECIPE
        source.setDatabaseName(System.getenv("PGDATABASE"));
        source.setUser(System.getenv("PGUSER"));
        source.setPassword(System.getenv("PGPASSWORD"));
        try (var pool = new HikariDataSource()) {
            pool.setDataSource(source);
            pool.setMaximumPoolSize(1);
            for (int round = 0; round < 2; round++) {
                try (var connection = pool.getConnection()) {
                    var rows = connection.createStatement().executeQuery("SELECT name FROM customer");
                    while (rows.next()) System.out.println(rows.getString(1));
                    pool.getHikariPoolMXBean().softEvictConnections();
                    var close = HttpRequest.newBuilder(URI.create(arguments[0])).DELETE().build();
                    var response = HttpClient.newHttpClient().send(close, HttpResponse.BodyHandlers.discarding());
                    System.out.println(response.statusCode());
                }
            }
        }
    }
}
"""

_PG = """
import pg from "pg";
RECIPE
for (let round = 0; round < 2; round++) {
  console.log((await pool.query("SELECT name FROM customer")).rows[0].name);
  const lost = new Promise((done) => pool.once("error", done));
  console.log((await fetch(process.argv[2], { method: "DELETE" })).status);
  await lost;
}
"""

#: Prints the type of the host key, and then each customer's name and whether a large echo has the right checksum.
_MINA = """
import java.io.*;
import java.net.Socket;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import org.apache.sshd.client.SshClient;
import org.apache.sshd.client.config.hosts.HostConfigEntryResolver;
import org.apache.sshd.common.config.keys.KeyUtils;
import org.apache.sshd.common.keyprovider.*;
import org.apache.sshd.common.util.net.SshdSocketAddress;

class Tunnel {
    public static void main(String[] arguments) throws Exception {
        var data = new byte[Integer.parseInt(arguments[1])];
        new Random().nextBytes(data);
        try (var client = SshClient.setUpDefaultClient()) {
            client.setHostConfigEntryResolver(HostConfigEntryResolver.EMPTY);
            client.setKeyIdentityProvider(KeyIdentityProvider.EMPTY_KEYS_PROVIDER);
            client.start();
            int port = Integer.parseInt(arguments[0]);
            try (var session = client.connect("ada", "127.0.0.1", port).verify().getSession()) {
                if (System.getenv("TOKEN") != null) session.addPasswordIdentity(System.getenv("TOKEN"));
                else session.setKeyIdentityProvider(new FileKeyPairProvider(Path.of(System.getenv("KEY"))));
                session.auth().verify();
                System.out.println(KeyUtils.getKeyType(session.getServerKey()));
                for (var customer : List.of("acme", "globex")) {
                    var local = session.startLocalPortForwarding(
                        new SshdSocketAddress("127.0.0.1", 0), new SshdSocketAddress("echo." + customer, 1));
                    try (var socket = new Socket("127.0.0.1", local.getPort())) {
                        CompletableFuture.runAsync(() -> {
                            try { socket.getOutputStream().write(data); }
                            catch (IOException error) { throw new UncheckedIOException(error); }
                        });
                        System.out.print(new String(socket.getInputStream().readNBytes(customer.length() + 1)));
                        var echo = socket.getInputStream().readNBytes(data.length);
                        var hash = MessageDigest.getInstance("SHA-256");
                        System.out.println(Arrays.equals(hash.digest(echo), hash.digest(data)));
                    }
                }
            }
        }
    }
}
"""


class ClientTests(InstallingTestCase):
    def compile_java(self, name: str, source: str) -> list[str]:
        """Compile a class, and return the command that runs it."""
        if not (self.directory / "lib").exists():
            fields = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
            needs = "".join(f"<dependency>{fields.format(*each.split(':'))}</dependency>" for each in _ARTIFACTS)
            (self.directory / "pom.xml").write_text(
                f"<project><modelVersion>4.0.0</modelVersion>{fields.format('test', 'clients', 1)}"
                f"<dependencies>{needs}</dependencies></project>"
            )
            copy = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"
            self.run_command([tool("mvn", "maven"), "-q", "-B", copy, "-DoutputDirectory=lib"])
        (self.directory / f"{name}.java").write_text(source)
        path = f"--class-path={self.directory}:" + ":".join(map(str, self.directory.glob("lib/*.jar")))
        self.run_command([tool("javac", "default-jdk-headless"), path, f"{name}.java"])
        return [tool("java", "default-jdk-headless"), path, name]

    def test_jdbc_and_pg_query_each_customer(self) -> None:
        self.npm_install("pg")
        company = Company(self.testbed)
        company.serve_databases()
        gateway, script = company.gateway(), self.directory / "query.mjs"
        for customer in CUSTOMERS:
            script.write_text(_PG.replace("RECIPE", recipe("javascript", gateway, customer)))
            java = self.compile_java("Query", _JDBC.replace("RECIPE", recipe("java", gateway, customer)))
            for command in ([tool("node"), str(script)], java):
                url = f"http://localhost:{gateway.port}/addresses/{customer}/db"
                done = run([*command, url], environment=DATABASE_LOGIN)
                self.assertEqual(done.stdout.split(), [customer, "204"] * 2, done.stderr)

    def test_mina_connects_with_a_token_and_with_a_key(self) -> None:
        java, key = self.compile_java("Tunnel", _MINA), self.directory / "key"
        subprocess.run([tool("ssh-keygen", "openssh-client"), "-q", "-t", "rsa", "-N", "", "-f", key], check=True)
        company = Company(self.testbed, f"{ALL_CUSTOMERS} {key.with_suffix('.pub').read_text()}")
        for customer in CUSTOMERS:
            company.serve(f"{customer}/echo", "tcp", self.testbed.run(NamedEcho(customer)).port)
        for login in ({"TOKEN": token()}, {"KEY": str(key)}):
            done = run([*java, str(company.node.proxy), str(len(LARGE))], environment=login)
            expected = ["ecdsa-sha2-nistp256", "acme", "true", "globex", "true"]
            self.assertEqual(done.stdout.split(), expected, done.stderr)
