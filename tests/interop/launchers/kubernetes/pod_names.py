"""The names that a pod knows: its own, and those of services, as the cluster DNS has them."""

from collections.abc import Iterable

from interop.launchers.kubernetes.kubernetes_client import Object


def hosts_file(pod: Object, address: str, services: Iterable[Object], pods: Iterable[Object]) -> str:
    """The text of its /etc/hosts. A service has the addresses of its ready pods, also if it has a cluster IP: that leads nowhere here."""
    lines = ["127.0.0.1 localhost", f"{address} {pod['spec'].get('hostname', pod['metadata']['name'])}"]
    pods = list(pods)
    for service in services:
        namespace, name = service["metadata"]["namespace"], service["metadata"]["name"]
        for other in pods:
            if not selects(service, other):
                continue
            names = [name]
            if other["spec"].get("subdomain") == name:
                names.append(f"{other['spec']['hostname']}.{name}")
            for known in names:
                forms = [f"{known}.{namespace}", f"{known}.{namespace}.svc", f"{known}.{namespace}.svc.cluster.local"]
                if namespace == pod["metadata"]["namespace"]:
                    forms.insert(0, known)
                lines.append(f"{other['status']['podIP']} {' '.join(forms)}")
    return "\n".join(lines) + "\n"


def selects(service: Object, pod: Object) -> bool:
    """Whether the name of a service leads to a pod."""
    selector = service["spec"].get("selector")
    if not selector or pod["metadata"]["namespace"] != service["metadata"]["namespace"] or "podIP" not in pod["status"]:
        return False
    if not selector.items() <= pod["metadata"].get("labels", {}).items() or pod["status"]["phase"] in ("Succeeded", "Failed"):
        return False
    ready = any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))
    return service["spec"].get("publishNotReadyAddresses", False) or (ready and "deletionTimestamp" not in pod["metadata"])
