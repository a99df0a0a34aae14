"""How much memory and how many API requests the Kubernetes operator takes: `python -m interop.benchmarks.operator_scale [OBJECTS]` (200).
Run `make bench-build` first, and set PITR_PROFILE=release.

All objects name one cluster, and are paused, so that no pod has to run: the operator reads as much for each as for one whose log runs."""

import re
import shutil
import sys
import tempfile
import time

from harness.parts import Cluster
from harness.workplace import TARGET, Workplace, say, wait_until
from interop.kubernetes.operator_test import IMAGE
from interop.launchers.kubernetes.kubernetes_cluster import KubernetesCluster
from interop.launchers.storages import Minio

PERIODS = 4


def requests(cluster):
    counts = re.findall(r"^apiserver_request_total\{.*\} (\S+)$", cluster.run("kubectl get --raw /metrics").stdout, re.M)
    return sum(map(float, counts))


def resident(process):
    with open(f"/proc/{process.pid}/status") as status:
        return int(re.search(r"VmRSS:\s+(\d+)", status.read())[1]) / 1024


def main(count, period_seconds=60):
    place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-interop-"))
    try:
        cluster, minio, tikv = KubernetesCluster(place).start(), Minio(place).start(), Cluster(place, "source").start()
        before = requests(cluster)
        time.sleep(period_seconds)
        own = requests(cluster) - before
        cluster.run(f"{TARGET / 'tikv-pitr'} operator manifests --image {IMAGE} | kubectl apply --server-side -f -")
        cluster.run("kubectl wait --for=condition=Established crd --all --timeout=60s")
        cluster.run("kubectl scale deployment tikv-pitr-operator --replicas=0")
        cluster.run(f"kubectl create secret generic backup-keys --from-literal=AWS_ACCESS_KEY_ID={Minio.KEY} "
                    f"--from-literal=AWS_SECRET_ACCESS_KEY={Minio.KEY}")
        for number in range(count):
            name = f"c{number}"
            cluster.api.create("/apis/tikv-pitr.io/v1alpha1/namespaces/default/storagelocations", {
                "apiVersion": "tikv-pitr.io/v1alpha1", "kind": "StorageLocation", "metadata": {"name": name},
                "spec": {"url": minio.url_without_keys(name), "credentials": "backup-keys"},
            })
            cluster.api.create("/apis/tikv-pitr.io/v1alpha1/namespaces/default/protectedclusters", {
                "apiVersion": "tikv-pitr.io/v1alpha1", "kind": "ProtectedCluster", "metadata": {"name": name},
                "spec": {"cluster": {"pdAddresses": [tikv.pd]}, "storage": name, "paused": True},
            })
        config = cluster.account_config("default", "tikv-pitr-operator")
        command = TARGET / "tikv-pitr", "operator", "run", "--image", IMAGE, "--namespace", "default"
        process = place.spawn("operator", "env", f"KUBECONFIG={config}", *command)

        def has_reconciled_all():
            objects = cluster.api.get("/apis/tikv-pitr.io/v1alpha1/namespaces/default/protectedclusters")["items"]
            return sum("status" in each for each in objects) == count

        wait_until("the operator has given every object a status", 60 + count, has_reconciled_all)
        for period in range(1, PERIODS + 1):
            before = requests(cluster)
            time.sleep(period_seconds)
            say(f"after {period * period_seconds:g} s: {requests(cluster) - before - own:.0f} API requests, {resident(process):.0f} MiB")
    finally:
        place.stop_all()
        shutil.rmtree(place.folder)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 200)
