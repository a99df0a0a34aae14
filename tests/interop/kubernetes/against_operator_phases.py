"""What can happen to the objects of the Kubernetes operator: deletion in every phase, two that are in each other's way, and certificates.

TiDB Operator has defects in some of these cases. This operator has a test for each of them:

* a phase that says `Clean` before anything was cleaned, or that is whatever was written last:
  only_what_is_given_up_has_failed (ops/operator/src/job_progress.rs)
* messages that are searched for in the output of a program:
  the_document_of_the_command_becomes_the_status (ops/operator/src/restore/decide.rs)
* values of a field that do nothing:
  each_check_is_a_command_of_its_own (ops/operator/src/verification/decide.rs)
* a deletion that does not wait for some Jobs, and a retention that deletes the log:
  deletion_ends_the_log_and_keeps_the_archive (against_operator.py)
* a log that gets the status or the pause of another one, whose name begins like its own; no events:
  a_log_whose_name_begins_like_another_has_its_own_status (here), and in one cluster
  two_tasks_with_keys_of_their_own_run_at_once_and_each_restores_its_part (sidecar/tests/it/tasks.rs)
* an error of PD that is taken for a log that does not exist:
  what_cannot_be_read_changes_nothing_and_hides_nothing (ops/operator/src/protected_cluster/decide/tests.rs)
* PD that is looked for in the wrong namespace:
  pd_of_a_tidb_cluster_is_found_by_its_service (ops/operator/src/kinds/cluster_address.rs)
* two objects that delete each other's files:
  two_clusters_cannot_share_an_archive (here)
* objects that can never be deleted:
  objects_can_be_deleted_in_every_phase (here)
* mistakes that are found after an object was created, or never:
  mistakes_are_refused_when_they_are_applied (against_operator.py)
* a failed snapshot that takes the place of the last good one, which is deleted:
  a_damaged_snapshot_stays_with_the_log_until_another_one_can_take_its_place (ops/retention/src/lib.rs)
* a first failure that ends the retention for good:
  the_same_command_finishes_a_truncation_that_was_interrupted (ops/retention/src/lib.rs)
"""

import http.server
import json
import threading
import urllib.request

from harness.parts import Cluster, Volume
from harness.workplace import TARGET, wait_until
from interop.kubernetes.operator_test import OperatorTest
from interop.launchers.fleet import Fleet


class StatusPages:
    """The status address of a store whose TiKV writes the log. Behind it is that of a sidecar, which says that it does so in TiKV's place."""

    def __init__(self, behind):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                try:
                    with urllib.request.urlopen(f"http://{behind}{self.path}", timeout=10) as answer:
                        body = answer.read()
                except OSError as error:
                    return self.send_error(502, str(error))
                if self.path == "/config":
                    config = json.loads(body)
                    del config["log-backup"]["by-sidecar"]
                    body = json.dumps(config).encode()
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def stop(self):
        self.server.shutdown()
        self.server.server_close()


class Phases(OperatorTest):
    def location_of(self, name):
        """A StorageLocation with a folder and a name of its own."""
        return self.location(name) | {"metadata": {"name": name}}

    def protected_as(self, name, cluster, storage):
        return self.protected(cluster, storage=storage) | {"metadata": {"name": name}}

    def delete(self, what):
        self.kubectl(f"delete {what} --timeout=120s")

    def has_problem(self, kind, name, word):
        said = lambda: word in self.status(kind, name).get("problem", "")  # noqa: E731
        wait_until(f"the status of {name} has {word!r}", 120, said)

    def test_objects_can_be_deleted_in_every_phase(self):
        self.install()
        main = {"protectedCluster": "main"}
        away = {"pdAddresses": ["127.0.0.1:9"]}
        for kind in "Restore", "Verification":
            target = {"target": away} if kind == "Restore" else {}
            self.apply(self.object(kind, "pending", {"source": main, **target}))
            self.has_problem(kind, "pending", "there is no ProtectedCluster")
            self.delete(f"{kind} pending")
        self.apply(self.object("PastView", "pending", {"source": main}))
        self.has_problem("pastview", "pending", "there is no ProtectedCluster")
        self.delete("pastview pending")

        source, _ = self.source()
        # Before its storage is known.
        self.apply(self.protected(source))
        self.has_problem("protectedcluster", "main", "there is no StorageLocation")
        self.delete("protectedcluster main")
        self.apply(self.location(), self.protected(source))
        self.wait("protectedcluster/main", "Recoverable")
        self.wait_logged(self.now(source))
        # A Job that waits for PD, and one that is refused: there is nothing of the year 2000.
        self.apply(
            self.object("Restore", "running", {"source": main, "target": away}),
            self.object("Restore", "failed", {"source": main, "target": {"pdAddresses": [source.pd]}, "time": "2000-01-01T00:00:00Z"}),
            self.object("Verification", "failed", {"source": main, "time": "2000-01-01T00:00:00Z"}),
            self.object("Verification", "complete", {"source": main, "check": "Data"}),
            self.object("Verification", "drill", {"source": main, "time": "latest"}),
        )
        self.has_problem("restore", "running", "PITR")
        self.assertEqual(self.status("restore", "running")["phase"], "Running")
        self.delete("restore running")
        self.wait("restore/failed", "Failed")
        self.wait("verification/failed", "Failed")
        self.delete("restore/failed verification/failed")
        self.wait("verification/complete", "Complete")
        self.wait("verification/drill", "Complete")
        self.delete("verification complete drill")
        # It was measured by the way how long a restore takes.
        measured = lambda: "estimatedRestoreTime" in self.status("protectedcluster", "main")  # noqa: E731
        wait_until("the status has the time of a restore", 60, measured)
        self.assertIn("passed", self.status("protectedcluster", "main")["lastVerification"])
        paused = '{"spec":{"paused":true}}'
        self.kubectl(f"patch protectedcluster main --type=merge --patch '{paused}'")
        is_paused = lambda: any(c["reason"] == "Paused" for c in self.status("protectedcluster", "main")["conditions"])  # noqa: E731
        wait_until("the log is paused", 60, is_paused)
        self.delete("protectedcluster main")
        self.assertEqual(self.tasks(source), [])

    def test_a_log_whose_name_begins_like_another_has_its_own_status(self):
        self.install()
        for name in "log", "log-x":
            self.apply(self.location_of(name), self.protected_as(name, Cluster(self.place, name).start(), name))
        for name in "log", "log-x":
            self.wait(f"protectedcluster/{name}", "Protected")
        self.kubectl("""patch protectedcluster log-x --type=merge --patch '{"spec":{"paused":true}}'""")
        self.kubectl("wait protectedcluster/log-x --for=condition=Protected=false --timeout=60s")
        # Several looks later.
        moment = self.status("protectedcluster", "log")["recoverable"]["to"]
        reached = lambda: self.status("protectedcluster", "log")["recoverable"]["to"] > moment  # noqa: E731
        wait_until("the other log continues", 60, reached)
        conditions = {c["type"]: c["status"] for c in self.status("protectedcluster", "log")["conditions"]}
        self.assertEqual(conditions["Protected"], "True", conditions)
        events = self.kubectl("get events --output custom-columns=REASON:.reason,NAME:.involvedObject.name")
        self.assertRegex(events, r"Logged +log\n")
        self.assertRegex(events, r"Paused +log-x\n")

    def test_two_clusters_cannot_share_an_archive(self):
        self.install()
        source, volume = self.source()
        other = Cluster(self.place, "other").start()
        self.apply(self.location(), self.protected(source))
        self.wait("protectedcluster/main", "Recoverable")
        self.apply(self.protected_as("second", other, "backups"))
        self.has_problem("protectedcluster", "second", "PITR")
        self.delete("protectedcluster second")
        # The first one did not notice.
        self.wait_logged(self.now(source))
        target = Cluster(self.place, "target").start()
        restore = {"source": {"protectedCluster": "main"}, "target": {"pdAddresses": [target.pd]}}
        self.apply(self.object("Restore", "drill", restore))
        self.wait("restore/drill", "Complete")
        self.assertEqual(Volume(self.place, target, "photos").tree("restored"), volume.tree("source"))

    def certificates(self, *names):
        """A Secret, and a folder with the same files as the playground takes them."""
        folder = self.place.path("-".join(["certificates", *names]).replace("*", "any"))
        folder.mkdir()
        known = ",".join(["IP:127.0.0.1", "DNS:localhost", *(f"DNS:{name}" for name in names)])
        new = "-newkey", "rsa:2048", "-nodes"
        self.place.run("openssl", "req", "-x509", *new, "-keyout", folder / "ca-key.pem", "-out", folder / "ca.pem", "-subj", "/CN=ca", "-days", "2")
        request, own = folder / "request.pem", ("-addext", f"subjectAltName={known}")
        self.place.run("openssl", "req", *new, "-keyout", folder / "key.pem", "-out", request, "-subj", "/CN=tikv", *own)
        signed = "-CA", folder / "ca.pem", "-CAkey", folder / "ca-key.pem", "-CAcreateserial", "-copy_extensions", "copyall", "-days", "2"
        self.place.run("openssl", "x509", "-req", "-in", request, "-out", folder / "cert.pem", *signed)
        files = " ".join(f"--from-file={key}={folder / name}.pem" for key, name in (("ca.crt", "ca"), ("tls.crt", "cert"), ("tls.key", "key")))
        self.kubectl("delete secret certificates --ignore-not-found")
        self.kubectl(f"create secret generic certificates {files}")
        return folder

    def test_a_cluster_with_certificates_is_protected_by_sidecars(self):
        self.install()
        folder, source = self.certificates(f"*.main-sidecars.{self.namespace}.svc"), Cluster(self.place, "source")
        self.place.spawn(
            "source", TARGET / "tikv-pitr-playground", "--data-dir", source.data, "--pd-addr", source.pd, "--store-addr", source.store,
            "--tls-dir", folder,
        )
        keys = "&".join(f"{key}={folder / name}.pem" for key, name in (("ca", "ca"), ("cert", "cert"), ("key", "key")))
        volume = Volume(self.place, source, "photos", f"?{keys}")
        wait_until("the cluster answers", 60, lambda: self.answers(source, folder))
        volume.format()
        volume.mdtest("before", 3)
        encrypted = {"pdAddresses": [source.pd], "tlsSecret": "certificates"}
        protected = self.protected(source)
        protected["spec"]["cluster"] = encrypted
        self.apply(self.location(), protected)
        self.wait("protectedcluster/main", "Protected")
        self.wait("protectedcluster/main", "Recoverable")
        volume.mdtest("later", 2)
        moment = self.status("protectedcluster", "main")["recoverable"]["to"]
        advanced = lambda: self.status("protectedcluster", "main")["recoverable"]["to"] > moment  # noqa: E731
        wait_until("the log advances", 60, advanced)

    def answers(self, cluster, folder):
        flags = "--ca", folder / "ca.pem", "--cert", folder / "cert.pem", "--key", folder / "key.pem"
        return "tasks" in self.place.tikv_pitr("log", "list", "-u", cluster.pd, *flags, "--json", ends=(0, 10))

    def test_where_tikv_writes_the_log_one_process_coordinates_it(self):
        self.install()
        # Seen from outside, these stores write their logs themselves: their settings say so, and they answer what TiKV answers.
        fleet = Fleet(self.place, 2, fronts=True, lines="coordinator = false")
        own_fronts = fleet.fronts
        pages = [StatusPages(front) for front in own_fronts]
        for page in pages:
            self.addCleanup(page.stop)
        fleet.fronts = [page.address for page in pages]
        fleet.pd_server.start()
        fleet.start_stores()
        fleet.fronts = own_fronts
        for at in range(fleet.count):
            fleet.start_sidecar(at)
        self.addCleanup(fleet.stop)
        self.apply(self.location(), self.protected(fleet))
        self.wait("protectedcluster/main", "Recoverable")
        self.assertEqual(self.status("protectedcluster", "main")["writtenBy"], "TiKV")
        own = "--selector app.kubernetes.io/managed-by=tikv-pitr-operator --output name"
        self.assertEqual(self.kubectl(f"get deployments {own}").split(), ["deployment.apps/main-coordinator"])
        # These stores have no upload counters, for which the first checkpoint waits 150 seconds.
        self.wait("protectedcluster/main", "Protected", seconds=400)
        self.wait_logged(self.now(fleet))
        self.change_the_secret(fleet)
        # A final flush could wait as long as the first checkpoint.
        self.kubectl("annotate protectedcluster main tikv-pitr.io/force-delete=true")
        self.delete("protectedcluster main")
        self.assertEqual(self.tasks(fleet), [])

    def change_the_secret(self, fleet):
        """The log keeps running, and gets only keys that work."""

        def began():
            tasks = json.loads(self.place.tikv_pitr("log", "status", "-u", fleet.pd, "--json", ends=(0, 21)))["tasks"]
            return [task["start_ts"] for task in tasks]

        def set_key(secret_key):
            data = {"stringData": {"AWS_SECRET_ACCESS_KEY": secret_key, "AWS_REGION": "us-east-1"}}
            self.kubectl(f"patch secret backup-keys --type=merge --patch '{json.dumps(data)}'")

        wait_until("the start is recorded", 60, lambda: "startedWith" in self.status("protectedcluster", "main"))
        first = began()
        started_with = self.status("protectedcluster", "main")["startedWith"]
        self.kubectl("annotate secret backup-keys reviewed=yes")
        self.wait_logged(self.now(fleet))
        self.assertEqual(began(), first)
        set_key("a wrong key")
        self.has_problem("protectedcluster", "main", "SignatureDoesNotMatch")
        self.assertEqual(began(), first)
        set_key(self.minio.KEY)
        wait_until("the log runs with the new Secret", 300, lambda: self.status("protectedcluster", "main")["startedWith"] != started_with)
        self.assertEqual(began(), first)

    def test_unusual_names_work_and_a_second_object_for_a_cluster_has_no_pod(self):
        self.install()
        source, _ = self.source()
        long_name = "a-cluster-whose-name-has-more-than-42-characters"
        self.apply(self.location(), self.protected(source, retention="72h") | {"metadata": {"name": long_name}})
        self.wait(f"protectedcluster/{long_name}", "Recoverable")
        self.assertEqual(len(self.kubectl("get cronjobs --output name").split()), 1)
        self.apply(self.location_of("second"), self.protected_as("second", source, "second"))
        self.has_problem("protectedcluster", "second", long_name)
        self.assertNotIn("second", self.kubectl("get deployments,jobs --output name"))
        self.apply(self.object("PastView", "2026-11-22", {"source": {"protectedCluster": long_name}}))
        self.wait("pastview/2026-11-22", "Ready")
        self.assertIn("service/x2026-11-22-view", self.kubectl("get services --output name"))
