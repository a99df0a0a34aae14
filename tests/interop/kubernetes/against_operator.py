"""The Kubernetes operator against a real API server and its controllers. Pods run as local processes (pod_runner.py); the TiKV clusters
are playgrounds, and archives are in MinIO."""

import base64
import json
import os
import re
import subprocess
import time

from harness.parts import Cluster, Volume
from harness.restore_worker import RestoreWorker
from harness.workplace import JUICEFS, ROOT, TARGET, end, wait_until
from interop.kubernetes.operator_test import IMAGE, OperatorTest


class Operator(OperatorTest):
    def test_the_commands_of_the_page_lead_to_a_verified_restore(self):
        page = (ROOT / "docs" / "guides" / "kubernetes.md").read_text()
        section = page.partition("\n## From a running cluster")[2].partition("\n## ")[0]
        commands = re.findall(r"^\$ (.*)", section.partition("`credentials.env`")[0], re.M)
        self.assertLessEqual(len(commands), 5)
        source, volume = self.source()
        target = Cluster(self.place, "target").start()
        places = {
            "s3://BUCKET/main": self.minio.url_without_keys("main"), '"PD:2379"': f'"{source.pd}"', '"NEW_PD:2379"': f'"{target.pd}"',
        }
        files = dict(zip(("protect.yaml", "restore.yaml"), re.findall(r"```yaml\n(.*?)```", section, re.S), strict=True))
        for name, text in files.items():
            for placeholder, place in places.items():
                text = text.replace(placeholder, place)
            self.place.path(name).write_text(text)
        # The page logs into the namespace of the kubeconfig, with the image's own flush interval.
        self.kubectl("delete secret backup-keys")
        own = {
            "docker run --rm REGISTRY/tikv-pitr": f"{TARGET / 'tikv-pitr'}", "REGISTRY": "registry.example", "kubectl ": "kubectl -n NAMESPACE ",
            " | ": " --namespace NAMESPACE | ", "NAMESPACE": self.namespace,
        }
        for command in commands:
            for text, replacement in own.items():
                command = command.replace(text, replacement)
            done = self.cluster.run(f"cd {self.place.folder} && {command}")
            self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}{done.stderr}")
        status = self.status("restore", "drill")
        self.assertEqual((status["phase"], status["verified"]), ("Complete", True), status)
        self.assertEqual(Volume(self.place, target, "photos").tree("restored"), volume.tree("source"))
        columns = self.kubectl("get protectedclusters").splitlines()
        self.assertIn("RESTORABLE FROM", columns[0])
        # The restore needs only the snapshot, and can end before the first flush.
        self.assertRegex(columns[1], r"main +(True|False(?=.*waiting for the first flush)) +\d{4}-\d\d-\d\dT")

    def test_a_volume_that_was_destroyed_comes_back_beside_the_living_ones(self):
        self.install()
        source, volume = self.source()
        self.apply(self.location(), self.protected(source, snapshotSchedule="* * * * *", timeZone="Asia/Tokyo"))
        self.wait("protectedcluster/main", "Recoverable")
        first = self.status("protectedcluster", "main")["lastSnapshot"]
        volume.mdtest("after", 2)
        before, moment = volume.tree("before"), self.now(source)
        self.wait_logged(moment)
        volume.juicefs("destroy", "--yes", volume.url, self.uuid(volume))
        restore = {"source": {"protectedCluster": "main"}, "time": moment, "volume": "photos", "newName": "photos-before"}
        self.apply(self.object("Restore", "undo", restore))
        self.wait("restore/undo", "Complete")
        self.assertEqual(Volume(self.place, source, "photos-before").tree("undone"), before)
        scheduled = lambda: self.status("protectedcluster", "main")["lastSnapshot"] > first  # noqa: E731
        wait_until("a snapshot was taken on schedule", 180, scheduled)

    def test_an_operator_that_ends_before_any_write_is_continued_by_the_next(self):
        self.install(replicas=0)
        source, volume = self.source()
        target = Cluster(self.place, "target").start()
        restore = {"source": {"protectedCluster": "main"}, "target": {"pdAddresses": [target.pd]}}
        self.apply(self.location(), self.protected(source), self.object("Restore", "drill", restore))
        complete = lambda: self.status("restore", "drill").get("phase") == "Complete"  # noqa: E731
        account = self.cluster.account_config(self.namespace, "tikv-pitr-operator")
        command = [TARGET / "tikv-pitr", "operator", "run", "--image", IMAGE, "--namespace", self.namespace, "--interval", "1s"]
        ended = 0
        while not complete():
            ended += 1
            self.assertLess(ended, 60, self.runner.report(self.namespace))
            with open(self.place.path("operator.log"), "ab") as log:
                limited = [*command, "--max-writes", str(ended)]
                process = subprocess.Popen(limited, stdout=log, stderr=log, env={**os.environ, "KUBECONFIG": str(account)})
            wait_until("the operator ends, or its work", 240, lambda: process.poll() is not None or complete())  # noqa: B023
            end(process, 15)
            self.assertEqual(process.returncode, 0)
        self.assertGreater(ended, 3)
        self.assertEqual(Volume(self.place, target, "photos").tree("restored"), volume.tree("source"))
        self.assertEqual(self.tasks(source), [f"{self.namespace}_main"])

    def test_deletion_ends_the_log_and_keeps_the_archive(self):
        self.install()
        source, _ = self.source()
        self.apply(self.location(), self.protected(source, retention="1d"))
        # While the log is being started.
        wait_until("it has a Job", 60, lambda: "main-start" in self.kubectl("get jobs --output name"))
        self.kubectl("delete protectedcluster main --timeout=120s")
        self.assertEqual(self.tasks(source), [])
        self.apply(self.protected(source, retention="1d"))
        self.wait("protectedcluster/main", "Recoverable")
        self.assertEqual(self.tasks(source), [f"{self.namespace}_main"])
        # A snapshot can be restored before the first flush, but nothing can be truncated.
        wait_until("the log was flushed", 60, lambda: self.is_flushed(source))
        self.kubectl("create job --from=cronjob/main-retention retention-now")
        self.wait("job/retention-now", "Complete")
        self.kubectl("delete protectedcluster main --timeout=120s")
        self.assertEqual(self.tasks(source), [])
        own = "--selector app.kubernetes.io/managed-by=tikv-pitr-operator --output name"
        wait_until("its objects are gone", 60, lambda: not self.kubectl(f"get deployments,cronjobs,jobs {own}"))
        self.assertIn("to", self.status("storagelocation", "backups")["recoverable"])

    def test_the_policy_of_long_term_states_reaches_the_archive_and_is_never_lowered(self):
        self.install()
        source, _ = self.source()
        for field, value in {"keepWeekly": 4, "keepMonthly": 12, "keepYearly": 7, "keepTimezone": "UTC"}.items():
            self.assertIn("require retention", self.refusal(self.protected(source, **{field: value})))
        for field, value in ("keepWeekly", -1), ("keepMonthly", 10000), ("keepYearly", "7"), ("keepTimezone", "UTC --yes"):
            self.assertIn(f"spec.{field}", self.refusal(self.protected(source, retention="1d", **{field: value})))

        def policy_after_truncation(job):
            self.kubectl(f"create job --from=cronjob/main-retention {job}")
            self.wait(f"job/{job}", "Complete")
            return json.loads(self.place.tikv_pitr("keep", "-s", self.minio.url("main"), "--json"))["long_term"]["policy"]

        def wait_for_next_step(words):
            wait_until(f"the status says `{words}`", 120, lambda: words in self.status("protectedcluster", "main").get("nextStep", ""))

        self.apply(self.location(), self.protected(source, retention="1d", keepWeekly=4, keepMonthly=12, keepYearly=7, keepTimezone="Europe/Berlin"))
        self.wait("protectedcluster/main", "Recoverable")
        wait_until("the log was flushed", 60, lambda: self.is_flushed(source))
        policy = {"weekly": 4, "monthly": 12, "yearly": 7, "timezone": "Europe/Berlin"}
        self.assertEqual(policy_after_truncation("first"), policy)

        self.apply(self.protected(source, retention="1d", keepMonthly=3, keepYearly=10))
        wait_for_next_step("--keep-monthly=3 --shorten-policy")
        self.assertEqual(policy_after_truncation("second"), policy | {"yearly": 10})

        self.apply(self.protected(source, retention="1d", keepTimezone="Europe/Nowhere"))
        wait_for_next_step("correct `keepTimezone`")

    def test_deletion_can_be_forced_when_the_cluster_is_gone(self):
        self.install()
        source = Cluster(self.place, "source").start()
        self.apply(self.location(), self.protected(source))
        self.wait("protectedcluster/main", "Protected")
        source.destroy()
        self.kubectl("delete protectedcluster main --wait=false")
        explained = lambda: "force-delete" in self.status("protectedcluster", "main").get("nextStep", "")  # noqa: E731
        wait_until("the status says how", 120, explained)
        self.kubectl("annotate protectedcluster main tikv-pitr.io/force-delete=true")
        self.kubectl("wait --for=delete protectedcluster/main --timeout=60s")

    def test_deletion_waits_for_the_last_commits_even_without_its_storage_location(self) -> None:
        self.install()
        source, _ = self.source()
        self.apply(self.location(), self.protected(source))
        self.wait("protectedcluster/main", "Recoverable")
        task = "-u", source.pd, "--task-name", f"{self.namespace}_main"
        self.place.tikv_pitr("log", "pause", *task)
        last_commit = self.now(source)

        self.kubectl("delete protectedcluster/main storagelocation/backups --wait=false")
        wait_until("the status says why", 120, lambda: "could not be restored" in self.status("protectedcluster", "main").get("problem", ""))
        self.assertEqual(self.tasks(source), [f"{self.namespace}_main"])

        self.place.tikv_pitr("log", "resume", *task)
        wait_until("the object is gone", 240, lambda: not self.kubectl("get protectedclusters --output name"))
        self.assertEqual(self.tasks(source), [])
        self.place.tikv_pitr("scan", "-s", self.minio.url("main"), "--at", last_commit)

    def test_a_pause_and_other_keys_reach_the_log(self):
        self.install()
        source = Cluster(self.place, "source").start()
        self.apply(self.location(), self.protected(source))
        self.wait("protectedcluster/main", "Protected")
        for paused, word in (("true", "Paused"), ("false", "Logged")):
            self.kubectl(f"""patch protectedcluster main --type=merge --patch '{{"spec":{{"paused":{paused}}}}}'""")

            def reached(word=word):
                conditions = self.status("protectedcluster", "main")["conditions"]
                return any(condition["reason"] == word for condition in conditions)

            wait_until(f"the log is {word}", 60, reached)
        started_with = self.status("protectedcluster", "main")["startedWith"]
        self.kubectl("""patch secret backup-keys --type=merge --patch '{"stringData":{"AWS_REGION":"us-east-1"}}'""")
        renewed = lambda: self.status("protectedcluster", "main")["startedWith"] != started_with  # noqa: E731
        wait_until("the log is started with the new Secret", 60, renewed)
        self.assertEqual(self.tasks(source), [f"{self.namespace}_main"])

    def test_a_cluster_with_certificates_is_restored_into_by_its_worker(self):
        self.install()
        source, volume = self.source()
        folder, target = self.place.path("certificates"), Cluster(self.place, "target")
        self.place.spawn(
            "target", TARGET / "tikv-pitr-playground", "--data-dir", target.data, "--pd-addr", target.pd, "--store-addr", target.store,
            "--tls-dir", folder,
        )
        wait_until("there are certificates", 60, (folder / "key.pem").exists)
        files = " ".join(f"--from-file={key}={folder / name}.pem" for key, name in (("ca.crt", "ca"), ("tls.crt", "cert"), ("tls.key", "key")))
        self.kubectl(f"create secret generic certificates {files}")
        tls = (f"--{name}={folder / name}.pem" for name in ("ca", "cert", "key"))
        worker = RestoreWorker(self.place, target.pd, target.store, self.minio.url("main"), *tls)
        encrypted = {"pdAddresses": [target.pd], "tlsSecret": "certificates"}
        restore = {"source": {"protectedCluster": "main"}, "target": encrypted}
        self.apply(self.location(), self.protected(source), self.object("Restore", "drill", restore))
        self.wait("restore/drill", "Complete")
        wait_until("the worker logs that it has joined", 60, lambda: "has joined a restore" in worker.log.read_text())
        self.assertNotIn("cannot take part", worker.log.read_text())
        worker.kill()
        keys = "&".join(f"{key}={folder / name}.pem" for key, name in (("ca", "ca"), ("cert", "cert"), ("key", "key")))
        self.assertEqual(Volume(self.place, target, "photos", f"?{keys}").tree("restored"), volume.tree("source"))
        # The playground writes no log, and its certificate is for this machine alone.
        self.apply(self.object("ProtectedCluster", "encrypted", {"cluster": encrypted, "storage": "backups"}))
        refused = lambda: "*.encrypted-sidecars." in self.status("protectedcluster", "encrypted").get("nextStep", "")  # noqa: E731
        wait_until("the status explains what to do", 60, refused)

    def test_a_volume_of_the_past_is_a_claim(self):
        self.install(volumes=True)
        source, volume = self.source()
        self.apply(self.location(), self.protected(source))
        self.wait("protectedcluster/main", "Recoverable")
        before, moment = volume.tree("before"), self.now(source)
        self.wait_logged(moment)
        volume.mdtest("later", 2)
        view = {"source": {"protectedCluster": "main"}, "time": moment, "volume": "photos"}
        began = time.monotonic()
        self.apply(self.object("PastView", "before", view))
        self.wait("pastview/before", "Ready", 30)
        print(f"  ready after {time.monotonic() - began:.1f} s", flush=True)
        # Kubernetes binds it independently of the view, at the latest in its periodic pass.
        self.kubectl("wait persistentvolumeclaim/before --for=jsonpath={.status.phase}=Bound --timeout=120s")
        claim = json.loads(self.kubectl("get persistentvolumeclaim before --output json"))
        name = claim["spec"]["volumeName"]
        csi = self.cluster.api.get(f"/api/v1/persistentvolumes/{name}")["spec"]["csi"]
        self.assertEqual((csi["driver"], csi["readOnly"]), ("csi.juicefs.com", True))
        self.assertEqual(self.mounted(csi["nodePublishSecretRef"]), before)
        self.kubectl("delete pastview before --timeout=60s")
        self.assertIsNone(self.cluster.api.find(f"/api/v1/persistentvolumes/{name}"))

    def mounted(self, reference):
        """What a volume shows to the driver of JuiceFS, which formats it without an update first. Its pods are in another namespace."""
        secret = self.cluster.api.get(f"/api/v1/namespaces/{reference['namespace']}/secrets/{reference['name']}")["data"]
        url, name = (base64.b64decode(secret[key]).decode() for key in ("metaurl", "name"))
        self.assertEqual(sorted(secret), ["metaurl", "name"])
        folder = self.place.path("mounted")
        folder.mkdir()
        script = f"{JUICEFS} format --no-update {url} {name} && {JUICEFS} dump {url} /mounted/tree.json"
        container = {
            "name": "juicefs", "image": "tools", "command": ["sh", "-c", script], "volumeMounts": [{"name": "out", "mountPath": "/mounted"}],
        }
        volumes = [{"name": "out", "hostPath": {"path": str(folder)}}]
        pod = {"restartPolicy": "Never", "containers": [container], "volumes": volumes}
        name = f"juicefs-{self.namespace}"
        self.cluster.api.create("/api/v1/namespaces/default/pods", {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": pod})
        ended = lambda: self.cluster.api.get(f"/api/v1/namespaces/default/pods/{name}")["status"].get("phase") in ("Succeeded", "Failed")  # noqa: E731
        wait_until("the volume was read", 60, ended)
        tree = folder / "tree.json"
        self.assertTrue(tree.exists(), self.runner.output("default", name))
        return json.loads(tree.read_text())["FSTree"]

    def test_mistakes_are_refused_when_they_are_applied(self):
        self.install(replicas=0)
        location = self.location()
        good = location["spec"]["url"]
        for url, word in {
            f"{good}&secret-access-key=x": "name a Secret",
            f"{good}&Secret_Access_Key=x": "name a Secret",
            f"{good}&secret-access%2Dkey=x": "name a Secret",
            "s3://key@bucket/folder": "expected s3://",
            "local:///archive": "cannot access the directories",
        }.items():
            self.assertIn(word, self.refusal(location | {"spec": {"url": url}}))
        self.apply(location)
        self.assertIn("url is immutable", self.refusal(location | {"spec": {"url": f"{good}&force-path-style=true"}}))
        main = {"protectedCluster": "main"}
        for spec, word in (
            ({"source": main}, "target is required"),
            ({"source": {}, "volume": "v"}, "exactly one of protectedCluster and storageLocation"),
            ({"source": main, "volume": "v", "time": "2026-11-22 10:00"}, "should match"),
            ({"source": main, "target": {}}, "exactly one of pdAddresses and tidbCluster"),
            ({"source": main, "target": {"pdAddresses": ["a"]}, "newName": "n"}, "newName requires volume"),
        ):
            self.assertIn(word, self.refusal(self.object("Restore", "wrong", spec)))
