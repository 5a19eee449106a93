"""Validates each deployment file with its tool, and runs its command lines."""

import json
import re
import tempfile
import unittest
from graphlib import TopologicalSorter

import yaml
from hosts import PASSWORD, PROGRAM, ROOT, Hosts, eventually, http, run, sql

TABLE = """CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)');
    INSERT INTO t SELECT generate_series(1, 300)"""
COUNT = "SELECT count(*) FROM t"


def variables_after(prefix, text):
    return dict(it.split("=") for it in re.search(f"^{prefix}(.*)", text, re.M)[1].split())


IMAGE = variables_after("ENV ", (ROOT / "docker/Dockerfile").read_text())


class Files(unittest.TestCase):
    def setUp(self):
        self.hosts = Hosts(self.enterContext(tempfile.TemporaryDirectory()))
        self.addCleanup(self.hosts.close)

    def check_replicated(self, nodes):
        eventually(lambda: sql(nodes[0], "SELECT 1"))
        sql(nodes[0], TABLE)
        with self.assertRaisesRegex(AssertionError, "password authentication failed"):
            run("psql", "-h", nodes[1], "-U", "postgres", "-c", COUNT, PGPASSWORD="wrong")
        self.hosts.stop(nodes[0])
        self.assertEqual(sql(nodes[2], COUNT), "300")

    def compose_up(self, name):
        config = ["docker-compose", "-f", ROOT / "docker" / name, "config", "--format", "json"]
        services = json.loads(run(*config, POSTGRES_PASSWORD=PASSWORD))["services"]
        self.assertEqual(sum("build" in it for it in services.values()), 1)
        needs = {name: it.get("depends_on", {}) for name, it in services.items()}
        variables = {name: IMAGE | it.get("environment", {}) for name, it in services.items()}
        for name in TopologicalSorter(needs).static_order():
            for other, need in needs[name].items():
                if need["condition"] == "service_completed_successfully":
                    self.hosts.wait(other)
                elif need["condition"] == "service_healthy":
                    self.await_healthy(other, variables[other])
            service = services[name]
            command = (service.get("entrypoint") or ["entrypoint.sh"]) + service["command"]
            mounts = {it["target"]: it["source"] for it in service["volumes"]}
            self.hosts.start(name, command, variables[name], {"/var/lib/cortexdb": name} | mounts)
        return variables

    def await_healthy(self, name, variables):
        certs = str(self.hosts.volume("certs"))
        variables = {key: it.replace("/etc/cortexdb-certs", certs) for key, it in variables.items()}
        eventually(lambda: run("ip", "netns", "exec", name, PROGRAM, "ready", **variables))

    def test_compose_starts_replicated_nodes_and_keeps_their_volumes(self):
        variables = self.compose_up("compose.yaml")
        self.hosts.wait("init")
        self.await_healthy("node-2", variables["node-2"])
        console = http("https://node-2:8432/", "--location", "--header", "Accept: text/html")
        self.assertIn("<title>CortexDB", console)
        self.check_replicated(["node-1", "node-2", "node-3"])
        self.hosts.stop("node-2", "node-3")
        self.compose_up("compose.yaml")
        self.hosts.wait("init")
        self.assertEqual(eventually(lambda: sql("node-1", COUNT)), "300")

    def test_compose_starts_separate_processes(self):
        self.compose_up("compose-processes.yaml")
        eventually(lambda: sql("gateway-1", TABLE))
        self.assertEqual(eventually(lambda: sql("gateway-2", COUNT)), "300")

    def start_pod(self, host, workload):
        [container] = workload["template"]["spec"]["containers"]
        variables = dict(IMAGE)
        for variable in container["env"]:
            [source] = variable["valueFrom"].values()
            values = {"metadata.name": host.split(".")[0], "password": PASSWORD}
            variables[variable["name"]] = values.get(source.get("fieldPath") or source["key"], "")
        args = [re.sub(r"\$\((\w+)\)", lambda it: variables[it[1]], it) for it in container["args"]]
        volumes = {"data": host, "certs": "certs"}
        mounts = {it["mountPath"]: volumes[it["name"]] for it in container["volumeMounts"]}
        self.hosts.start(host, ["entrypoint.sh", *args], variables, mounts)

    def test_kubernetes_pods_become_ready_after_the_job(self):
        path = ROOT / "docker/kubernetes.yaml"
        run("kubernetes-validate", "--strict", path)
        specs = {it["kind"]: it["spec"] for it in yaml.safe_load_all(path.read_text())}
        pods = specs["StatefulSet"]
        nodes = [f"cortexdb-{n}.{pods['serviceName']}" for n in range(pods["replicas"])]

        def probe(node, kind):
            request = pods["template"]["spec"]["containers"][0][kind]["httpGet"]
            return http(f"http://{node}:{request['port']}{request['path']}")

        run(PROGRAM, "certs", "--dir", self.hosts.volume("certs"))
        # The job can start before the names of the pods resolve.
        self.start_pod("job", specs["Job"])
        for node in nodes:
            self.start_pod(node, pods)
            eventually(lambda: probe(node, "livenessProbe"))
            if node != nodes[-1]:
                self.assertRaisesRegex(AssertionError, "503", probe, node, "readinessProbe")
        self.hosts.wait("job")
        self.check_replicated(nodes)
        self.start_pod(nodes[0], pods)
        eventually(lambda: [probe(node, "readinessProbe") for node in nodes])

    def test_systemd_unit_starts_a_node(self):
        unit = (ROOT / "xtask/packaging/cortexdb-node.service").read_text()
        unit = unit.replace("/usr/local/bin/cortexdb ", f"{PROGRAM} ").replace("\\\n", "")
        path, certs = self.hosts.directory / "cortexdb-node.service", self.hosts.volume("certs")
        path.write_text(unit)
        run("systemd-analyze", "verify", "--recursive-errors=no", path)
        run(PROGRAM, "certs", "--dir", certs)
        for name, file in re.findall("^LoadCredential=(.*):/etc/cortexdb/(.*)", unit, re.M):
            (self.hosts.volume("credentials") / name).symlink_to(certs / file)
        command = re.search("^ExecStart=(.*)", unit, re.M)[1]
        command = command.replace("${CREDENTIALS_DIRECTORY}", str(self.hosts.volume("credentials")))
        for node in "abc":
            variables = variables_after("Environment=", unit.replace("%H", node))
            variables["CORTEX_JOIN"] = "a,b,c"
            self.hosts.start(node, command.split(), variables, {"/var/lib/cortexdb": node})
        flags = {"ca": "ca.crt", "cert": "node.crt", "key": "node.key"}
        flags = [f"--cluster-{flag}={certs / file}" for flag, file in flags.items()]
        run(PROGRAM, "init", "--connect", "a", *flags, POSTGRES_PASSWORD=PASSWORD)
        self.check_replicated(["a", "b", "c"])
