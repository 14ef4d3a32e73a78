#!/usr/bin/env python3
"""Tests the files in this directory: systemd accepts the service,
Prometheus finds all metrics of the alerts and the dashboard in a cluster, and nginx serves a
cluster over TLS. `scripts/setup deploy` installs the programs for this. $SHOAL_PROGRAM names the
`shoal` binary. tests/kubernetes tests the Helm chart.
"""

import functools
import json
import pathlib
import re
import subprocess
import tempfile
import unittest

import cluster

DEPLOY = pathlib.Path(__file__).resolve().parent
PROMETHEUS = DEPLOY / "prometheus"


def dashboard_panels():
    """Returns all panels, also those in collapsed rows."""
    outer = json.loads((DEPLOY / "grafana/shoal.json").read_text())["panels"]
    return outer + [inner for panel in outer for inner in panel.get("panels", [])]


class Files(unittest.TestCase):
    def test_systemd_accepts_the_service_without_warnings(self):
        unit = (DEPLOY / "systemd/shoal.service").read_text()
        with tempfile.TemporaryDirectory() as place:
            # systemd checks that the program exists.
            path = pathlib.Path(place, "shoal.service")
            path.write_text(unit.replace("/usr/local/bin/shoal", str(cluster.Cluster.program)))
            said = subprocess.run(
                ["systemd-analyze", "verify", "--man=no", path],
                capture_output=True,
                text=True,
                check=False,
            )
        self.assertEqual((said.returncode, said.stdout + said.stderr), (0, ""))

    def test_alerts_fire_when_they_should_and_name_an_existing_runbook(self):
        promtool = DEPLOY.parent / "target/prometheus/usr/bin/promtool"
        subprocess.run([promtool, "test", "rules", PROMETHEUS / "alerts.test.yml"], check=True)
        documents = re.findall(r"runbook: (\S+)", (PROMETHEUS / "alerts.yml").read_text())
        missing = [document for document in documents if not (DEPLOY.parent / document).exists()]
        self.assertTrue(documents and not missing, missing)

    def test_no_panels_of_the_dashboard_overlap(self):
        boxes = [panel["gridPos"] for panel in dashboard_panels()]
        cells = [
            (box["x"] + x, box["y"] + y)
            for box in boxes
            for x in range(box["w"])
            for y in range(box["h"])
        ]
        self.assertEqual(len(cells), len(set(cells)))

    def test_prometheus_finds_all_metrics_of_alerts_and_dashboard_in_a_cluster(self):
        panels = [
            target["expr"] for panel in dashboard_panels() for target in panel.get("targets", [])
        ]
        panels = [
            expr.replace("$job", "shoal").replace("$__rate_interval", "1m") for expr in panels
        ]
        metrics = set(
            re.findall(r"shoal_\w+", " ".join(panels) + (PROMETHEUS / "alerts.yml").read_text())
        )
        with (
            tempfile.TemporaryDirectory() as place,
            cluster.Cluster(place, "--regions", "eu,us", "--nodes", "3") as shoal,
        ):
            token = shoal.run("token", "create", "prometheus", "--grant", "read:*")
            shoal.run("put", "app/users/ada", "1", "--level", "each")
            shoal.run("get", "app/users/ada", "--level", "each")
            with cluster.Prometheus(place, PROMETHEUS, shoal.addresses, token) as prometheus:
                prometheus.until_all_are_read(len(shoal.addresses))
                missing = [metric for metric in sorted(metrics) if not prometheus.query(metric)]
                # This one has a sample for each node that stalls tombstone GC, so none here.
                self.assertEqual(missing, ["shoal_horizon_awaited_days"])
                for expression in panels:
                    prometheus.query(expression)

    def test_a_proxy_serves_requests_events_and_websockets_over_tls(self):
        with tempfile.TemporaryDirectory() as place, cluster.Cluster(place) as shoal:
            token = shoal.run("token", "create", "web", "--grant", "write:app").strip()
            with cluster.Nginx(place, DEPLOY / "nginx/shoal.conf", shoal.addresses) as nginx:
                request = functools.partial(request_with, nginx, token)
                for _ in shoal.addresses:
                    request("POST", "/v1/data/app/shop/sold", {}, json.dumps({"counter_add": 1}))
                events = request("GET", "/v1/data/app/shop/", {"Accept": "text/event-stream"})
                first = next(line for line in events if line.startswith(b"data: "))
                self.assertEqual(
                    json.loads(first.removeprefix(b"data: "))["value"], len(shoal.addresses)
                )

                # The requests of a page that was loaded over TLS.
                found = json.load(
                    nginx.request("GET", "/shoal.json", {"Origin": f"https://{nginx.address}"})
                )
                socket = found["nodes"][0]["websocket"][0]
                self.assertEqual(socket, f"wss://{nginx.address}/shoal/ws")
                upgrade = {
                    "Connection": "Upgrade",
                    "Upgrade": "websocket",
                    "Sec-WebSocket-Version": "13",
                }
                upgrade |= {
                    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
                    "Origin": f"https://{nginx.address}",
                }
                self.assertEqual(nginx.request("GET", "/shoal/ws", upgrade).status, 101)

    def test_no_request_makes_the_proxy_refuse_other_clients(self):
        with (
            tempfile.TemporaryDirectory() as place,
            cluster.Cluster(place) as shoal,
            cluster.Nginx(place, DEPLOY / "nginx/shoal.conf", shoal.addresses) as nginx,
        ):
            # A node closes the connection at these requests, while nginx still sends the body.
            for path, headers in [
                ("/v1/<", {}),
                ("/v1", {f"x{number}": "1" for number in range(120)}),
            ]:
                for _ in shoal.addresses:
                    self.assertIn(
                        nginx.request("PUT", path, headers, bytes(2_900_000)).status,
                        [400, 431, 502],
                    )
                    self.assertEqual(nginx.request("GET", "/healthz", {}).status, 200)
            long_origin = {"Host": "127.0.0.1", "Origin": "a" * 8_000 + "://127.0.0.1"}
            self.assertEqual(nginx.request("GET", "/healthz", long_origin).status, 403)

    def test_a_proxy_passes_the_context_of_a_crowded_key(self):
        with tempfile.TemporaryDirectory() as place, cluster.Cluster(place) as shoal:
            token = shoal.run("token", "create", "web", "--grant", "write:app").strip()
            with cluster.Nginx(place, DEPLOY / "nginx/shoal.conf", shoal.addresses) as nginx:
                request = functools.partial(request_with, nginx, token)
                # Each session makes the context larger, until the key is crowded.
                for _ in range(256):
                    session = json.load(request("POST", "/v1/sessions", {}))["session"]
                    request(
                        "POST",
                        "/v1/data/app/shop/tags",
                        {"Shoal-Session": f"{session}:1"},
                        json.dumps({"set_add": 1}),
                    )
                response = request(
                    "GET", "/v1/data/app/shop/tags?r=3", {"Origin": f"https://{nginx.address}"}
                )
                self.assertGreater(len(response.headers["Shoal-Context"]), 3 << 10)


def request_with(nginx, token, method, path, headers, body=None):
    """Returns the successful response to a request with a token."""
    # A majority of the nodes accepts a new token at once, the others a moment later.
    while (
        response := nginx.request(
            method, path, headers | {"Authorization": f"Bearer {token}"}, body
        )
    ).status == 401:
        response.close()
    assert response.status < 300, (method, path, response.status)
    return response


if __name__ == "__main__":
    result = unittest.main(exit=False).result
    bad = len(result.failures) + len(result.errors)
    print(f"deploy: {result.testsRun - bad} passed, {bad} failed")
    raise SystemExit(bad > 0)
