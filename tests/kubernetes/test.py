#!/usr/bin/env python3
"""Scenarios for the Helm chart, which `run` starts. Each installs its own release, so one failure
causes no other.
"""

import contextlib
import json
import os
import secrets
import shutil
import subprocess
import unittest
import urllib.parse
import urllib.request

import boto3
from botocore.config import Config
from botocore.exceptions import EndpointConnectionError
from release import (
    CHART,
    ROOT,
    WORK,
    CommandFailed,
    Release,
    Writer,
    is_ready,
    run,
    set_zone,
    until,
)

UNDER_REPLICATED = "shoal_partitions_under_replicated"


class Chart(unittest.TestCase):
    def test_valid_values_render_and_invalid_ones_are_refused(self):
        values = "backup.enabled=true,backup.repository=s3://bucket/a,nodeSelector.disk=ssd,podAnnotations.a=b"
        run(
            "helm",
            "lint",
            "--strict",
            CHART,
            "--kube-version=1.35.0",
            "--set",
            f"{values},podMonitor.enabled=true",
        )
        manifests = run(
            "helm",
            "template",
            "db",
            CHART,
            "--set",
            values,
            "-f",
            "-",
            input="settings: { wal_bytes_max: 2000000000 }",
        )
        self.assertIn('"2000000000"', manifests)
        run("kubectl", "create", "--dry-run=server", "-f", "-", input=manifests)
        for invalid, named in [
            ("replicas=2", "replicas"),
            ("replicsa=4", "replicsa"),
            ("failureDomain=rack", "failureDomain"),
            ("settings.zone=a", "zone"),
            ("extraEnv[0].name=A,extraEnv[0].value=1", "extraEnv"),
            ("backup.enabled=true", "repository"),
            ("backup.enabled=true,backup.repository=/backups/a", "existingClaim"),
        ]:
            with self.assertRaisesRegex(CommandFailed, f"(?s)Error: .*{named}"):
                run("helm", "template", CHART, "--set", invalid)

    def test_nodes_and_backups_get_only_their_own_account_variables_and_volumes(self):
        def extras(name):
            return {
                "extraEnv": [{"name": "SSL_CERT_FILE", "value": f"/{name}/ca.pem"}],
                "extraVolumes": [{"name": name, "configMap": {"name": name}}],
                "extraVolumeMounts": [{"name": name, "mountPath": f"/{name}"}],
            }

        backup = {"enabled": True, "repository": "s3://bucket/a", "serviceAccountName": "writer"}
        values = extras("login-ca") | {"backup": backup | extras("s3-ca")}

        def render(template):
            only = f"--show-only=templates/{template}.yaml"
            return run("helm", "template", "db", CHART, only, "-f", "-", input=json.dumps(values))

        nodes = render("statefulset")
        backups = render("backup")
        for manifests, own, other, pods_count in [
            (nodes, "login-ca", "s3-ca", 1),
            (backups, "s3-ca", "login-ca", 2),
        ]:
            for [item] in extras(own).values():
                text = json.dumps(item, separators=(",", ":"), sort_keys=True)
                self.assertEqual(manifests.count(text), pods_count, text)
            self.assertNotIn(other, manifests)
        self.assertNotIn("serviceAccountName", nodes)
        self.assertEqual(backups.count('serviceAccountName: "writer"'), 2)


class Cluster(unittest.TestCase):
    def install(self, *values):
        self.release = Release()
        self.addCleanup(self.release.remove, self._testMethodName)
        self.release.install(*values)
        return self.release

    @contextlib.contextmanager
    def writing(self):
        """Checks that no write during the block fails or is lost, and that all replicas are
        complete in the end.
        """
        with Writer(self.release) as writer:
            yield
        with self.subTest():
            self.assertEqual(len(writer.failed), 0, "writes failed")
        self.assertEqual(writer.acknowledged - self.release.keys(), set(), "writes were lost")
        self.until_replicated()

    def until_replicated(self):
        until(UNDER_REPLICATED, lambda: set(self.release.metric(UNDER_REPLICATED)), {0})

    def until_owners(self, owners):
        until("the owners and their zones", self.release.owners, owners)
        until(
            "the end of rebalancing",
            lambda: len(json.loads(self.release.shoal("cluster", "status", "--json"))["active"]),
            1,
        )

    def fill(self):
        """Writes 4 MB, and returns the keys."""
        keys = {f"old{number}" for number in range(1000)}
        records = [
            {"key": key, "type": "register", "value": {"json": secrets.token_urlsafe(3000)}}
            for key in keys
        ]
        self.release.shoal("import", "app", "-", input="\n".join(map(json.dumps, records)))
        return keys

    def lose_volume(self, pod):
        self.release.kubectl("delete", f"pvc/data-{pod}", f"pod/{pod}")
        until(
            f"{pod} has started",
            lambda: self.release.kubectl(
                "get", "pod", pod, "-o=jsonpath={.status.containerStatuses[*].started}"
            ),
            "true",
        )

    def evict(self, pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/{self.release.namespace}/pods/{pod}/eviction"
        return json.loads(
            self.release.kubectl("create", "--raw", path, "-f", "-", input=json.dumps(eviction))
        )["status"]

    def uids(self):
        return {pod["metadata"]["uid"] for pod in self.release.pods()}

    def test_a_rolling_update_fails_no_write(self):
        release = self.install()
        with self.writing():
            # The second update begins while DNS still has the addresses from before the first.
            for log_format in ["json", "text"]:
                before = self.uids()
                release.upgrade(f"settings.log_format={log_format}")
                self.assertEqual(before & self.uids(), set())

    def test_an_eviction_is_refused_until_a_rebuild_is_complete(self):
        release = self.install()
        self.fill()
        release.shoal("repair", "rate", "64KiB", "--objects", "1")
        with self.writing():
            self.lose_volume("shoal-2")
            # The kubelet has had several chances to find the node ready after it began to rebuild.
            until("shoal-2 rebuilds", lambda: self.is_catching_up("shoal-2"))
            self.after_probes("shoal-2", 10)
            self.assertTrue(
                self.is_catching_up("shoal-2"), "the rebuild has ended too early for this test"
            )
            with self.assertRaisesRegex(
                CommandFailed, "disruption budget", msg="the eviction was granted"
            ):
                self.evict("shoal-1")
            self.assertEqual([is_ready(pod) for pod in release.pods()], [True, True, False])
            self.assertNotIn(0, release.metric(UNDER_REPLICATED))

            before = self.uids()
            release.shoal("repair", "rate", "--reset")
            until("the eviction", lambda: self.evict("shoal-1"), "Success")
            until("replaced pods", lambda: len(self.uids() - before), 1)
            release.until_rolled_out()

    def is_catching_up(self, pod):
        members = json.loads(self.release.shoal("status", "--json"))["members"]
        return any(member["name"] == pod and member["catching_up"] for member in members)

    def after_probes(self, pod, count):
        before = self.readiness_probes(pod)
        until("further probes", lambda: self.readiness_probes(pod) >= before + count)

    def readiness_probes(self, pod):
        uid = self.release.get("pod", pod)["metadata"]["uid"]
        lines = run(
            "kubectl", "get", "--raw", "/api/v1/nodes/machine/proxy/metrics/probes"
        ).splitlines()
        return sum(
            int(line.split()[-1])
            for line in lines
            if line.startswith("prober_probe_total") and uid in line and "Readiness" in line
        )

    def test_scaling_out_in_and_out_again_gives_data_to_the_node_in_a_new_zone(self):
        release = self.install()
        keys, before = self.fill(), self.uids()
        three = {f"shoal-{number}": "east" for number in range(3)}
        four = three | {"shoal-3": "west"}
        set_zone("west")
        with self.writing():
            release.upgrade("replicas=4")
            self.until_owners(four)
            release.shoal("cluster", "leave", "shoal-3", "--wait")
            release.upgrade("replicas=3")
            self.until_owners(three)

            release.apply("replicas=4")
            until(
                "the remedy in the log",
                lambda: "shoal cluster join shoal-3" in release.kubectl("logs", "shoal-3"),
            )
            self.after_probes("shoal-3", 5)
            self.assertEqual([is_ready(pod) for pod in release.pods()], [True, True, True, False])
            release.shoal("cluster", "join", "shoal-3")
            release.until_rolled_out()
            self.until_owners(four)
        self.assertLessEqual(keys, release.keys())
        self.assertLess(before, self.uids(), "scaling has restarted a pod")
        # The only node of its zone has a replica of every key.
        until("shoal-3 has the data", lambda: release.metric("shoal_live_rows")[3] >= len(keys))

    def test_a_seed_that_has_lost_its_volume_gets_all_data_back(self):
        release = self.install()
        keys, volume = self.fill(), release.get("pvc/data-shoal-0")["spec"]["volumeName"]
        with self.writing():
            self.lose_volume("shoal-0")
            release.until_rolled_out()
            self.assertNotEqual(release.get("pvc/data-shoal-0")["spec"]["volumeName"], volume)
        # Without its peers, the node stays in the Service and has every key.
        release.kubectl("scale", "statefulset/shoal", "--replicas=1")
        release.until_rolled_out()
        self.after_probes("shoal-0", 5)
        self.assertEqual(
            [
                key
                for key in keys
                if release.request("shoal", "GET", f"/v1/data/app/{key}?r=1")[0] != 200
            ],
            [],
        )

    def test_a_release_in_a_second_region_gets_all_data_and_serves_it_without_the_first(self):
        release = self.install("region=eu")
        keys = self.fill()
        release.install_region("us")
        # A pod is ready a few seconds before its node is in the layout.
        until("the members of us", lambda: release.regions().count("us"), 3)
        release.shoal("region", "add", "us", "--wait")
        # The new nodes get their data from `eu`, and may not have found each other yet: the DNS
        # server remembers for 30 seconds that the name of a new pod did not exist.
        for number in range(3):
            host = f"shoal-us-{number}.shoal-us-ring"
            until(f"the links of {host}", lambda: release.request(host, "GET", "/readyz")[0], 200)
        release.kubectl("scale", "statefulset/shoal", "--replicas=0")
        until("the end of eu", lambda: len(release.pods()), 3)
        self.assertEqual(release.keys(pod="shoal-us-0"), keys)

    def test_https_works_under_all_names_and_hosts_can_be_zones(self):
        release = self.install("failureDomain=host")
        self.assertEqual(list(release.owners().values()), ["machine"] * 3)
        domain = [release.namespace, "svc", "cluster.local"]
        for host in ["shoal", "shoal-ring", "shoal-0.shoal-ring", "shoal-2.shoal-ring"]:
            for name in [".".join([host, *domain[:count]]) for count in range(4)]:
                until(name, lambda: release.request(name, "GET", "/v1/data/app/absent")[0], 404)

    def test_prometheus_discovers_and_scrapes_all_pods(self):
        release = self.install()
        home = shutil.copytree(ROOT / "deploy/prometheus", release.home / "prometheus")
        (home / "token").write_text(
            release.shoal("token", "create", "prometheus", "--grant", "monitor:*")
        )
        (home / "ca.pem").write_text(release.ca)
        config = (home / "kubernetes.yml").read_text().replace("15s", "2s")
        (home / "prometheus.yml").write_text(
            config.replace(
                "[default] }",
                f"[{release.namespace}] }}\n        kubeconfig_file: {WORK}/.kube/config",
            )
        )
        prometheus = subprocess.Popen(
            ["prometheus", "--web.listen-address=127.0.0.1:9090", "--log.level=error"], cwd=home
        )
        self.addCleanup(prometheus.wait)
        self.addCleanup(prometheus.kill)

        def query(expression):
            with urllib.request.urlopen(
                "http://127.0.0.1:9090/api/v1/query?query=" + urllib.parse.quote(expression)
            ) as response:
                return sorted(
                    (one["metric"]["instance"], one["value"][1])
                    for one in json.load(response)["data"]["result"]
                )

        until(
            "targets",
            lambda: query('up{job="shoal"}'),
            [(f"shoal-{number}", "1") for number in range(3)],
        )
        self.until_replicated()
        until(
            UNDER_REPLICATED,
            lambda: query(UNDER_REPLICATED),
            [(f"shoal-{number}", "0") for number in range(3)],
        )

    def test_the_continuous_backup_can_be_verified_and_restored(self):
        release = self.install(
            "backup.enabled=true",
            "backup.repository=/backups/shoal",
            "backup.existingClaim=backups",
            "backup.verify.schedule=@yearly",
        )
        # The pod waits for its Secret and its volume, so its first backup has these keys.
        keys = self.fill()
        url, token = (
            release.shoal("connect-info"),
            release.shoal("token", "create", "backups", "--grant", "read:*"),
        )
        release.create(
            "Secret", {"name": "shoal-backup"}, stringData={"SHOAL_URL": url, "SHOAL_TOKEN": token}
        )
        release.create(
            "PersistentVolumeClaim",
            {"name": "backups"},
            spec={
                "storageClassName": release.namespace,
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "1Gi"}},
            },
        )
        until(
            "the time of a backup",
            lambda: min(release.metric("shoal_last_backup_timestamp_seconds")) > 0,
        )
        release.kubectl("create", "job", "verify", "--from=cronjob/shoal-backup-verify")
        until(
            "the end of verify",
            lambda: bool({"succeeded", "failed"} & set(release.get("job", "verify")["status"])),
        )
        self.assertIn(
            "succeeded",
            release.get("job", "verify")["status"],
            release.kubectl("logs", "job/verify"),
        )

        # A further backup would be of the cluster without the keyspace.
        release.kubectl("delete", "deployment/shoal-backup", "--cascade=foreground")
        volume = release.get("pv", release.get("pvc/backups")["spec"]["volumeName"])["spec"][
            "local"
        ]["path"]
        release.shoal("keyspace", "drop", "app", "--yes")
        run(
            "env",
            f"SHOAL_TOKEN={release.token}",
            os.environ["SHOAL_PROGRAM"],
            "--url",
            url,
            "restore",
            f"{volume}/shoal",
        )
        self.assertEqual(release.keys(), keys)

    def test_gateways_for_dynamodb_serve_https_and_fail_no_write_while_they_are_replaced(self):
        release = self.install()
        client = self.enable_gateways()
        until("the gateways", lambda: self.is_served(client))
        client.create_table(
            TableName="visits",
            BillingMode="PAY_PER_REQUEST",
            AttributeDefinitions=[{"AttributeName": "page", "AttributeType": "S"}],
            KeySchema=[{"AttributeName": "page", "KeyType": "HASH"}],
        )

        def gateways():
            pods = release.get("pods", "-l", "app.kubernetes.io/component=dynamodb")["items"]
            return {pod["metadata"]["uid"] for pod in pods}

        replaced = gateways()
        self.assertEqual(len(replaced), 2)
        release.kubectl("rollout", "restart", "deployment/shoal-dynamodb")
        additions_count = 0

        def add_and_list_replaced():
            nonlocal additions_count
            for _ in range(20):
                client.update_item(
                    TableName="visits",
                    Key={"page": {"S": "home"}},
                    UpdateExpression="ADD n :one",
                    ExpressionAttributeValues={":one": {"N": "1"}},
                )
                additions_count += 1
            return gateways() & replaced

        until("the end of the earlier gateways", add_and_list_replaced, set())
        stored = json.loads(release.shoal("get", "visits/home"))
        self.assertEqual(stored, {"page": "home", "n": additions_count})

    def enable_gateways(self):
        """Follows docs/guides/dynamodb.md#on-kubernetes. Returns a client that never retries."""
        release = self.release
        cert, key = release.home / "cert.pem", release.home / "key.pem"
        run(
            *"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(),
            *["-subj", "/CN=gateway", "-addext", "subjectAltName=DNS:shoal-dynamodb"],
            *["-out", cert, "-keyout", key],
        )
        release.kubectl("create", "secret", "tls", "gateway-tls", "--cert", cert, "--key", key)
        secret = release.home / "gateway-secret"
        secret.write_text(secrets.token_hex(32) + "\n")
        settings = {"url": release.shoal("connect-info"), "secret": secret.read_text()}
        release.create("Secret", {"name": "shoal-dynamodb"}, stringData=settings)
        release.upgrade("dynamodb.enabled=true", "dynamodb.tlsSecretName=gateway-tls")
        release.kubectl("rollout", "status", "deployment/shoal-dynamodb")

        shoal = ["env", f"SHOAL_TOKEN={release.token}", os.environ["SHOAL_PROGRAM"], "--json"]
        access = json.loads(run(*shoal, "dynamodb", "key", "--gateway-secret-file", secret))
        return boto3.client(
            "dynamodb",
            endpoint_url="https://shoal-dynamodb:7398",
            region_name="us-east-1",
            aws_access_key_id=access["AccessKeyId"],
            aws_secret_access_key=access["SecretAccessKey"],
            verify=str(cert),
            config=Config(retries={"total_max_attempts": 1}),
        )

    def is_served(self, client):
        try:
            return client.list_tables()["TableNames"] == []
        except EndpointConnectionError:
            return False


if __name__ == "__main__":
    unittest.main(verbosity=2, buffer=True)
