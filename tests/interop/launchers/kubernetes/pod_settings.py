"""The environment variables of a container, and the fields of its pod that it may ask for."""

import base64
import re
from typing import Any

from interop.launchers.kubernetes.kubernetes_client import KubernetesClient, Object


class NotReady(Exception):
    """A container cannot start yet. The reason is one that a kubelet gives."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason, self.message = reason, message


class Settings:
    """What config maps and secrets of a namespace hold. Each is read once."""

    def __init__(self, client: KubernetesClient, namespace: str) -> None:
        self.client, self.namespace = client, namespace
        self.read: dict[str, dict[str, bytes] | None] = {}

    def config_map(self, reference: Object) -> dict[str, bytes]:
        return self.data("configmaps", reference)

    def secret(self, reference: Object) -> dict[str, bytes]:
        return self.data("secrets", reference)

    def data(self, kind: str, reference: Object) -> dict[str, bytes]:
        """All keys of an object; none if it is absent and optional."""
        name = reference.get("name") or reference["secretName"]
        path = f"/api/v1/namespaces/{self.namespace}/{kind}/{name}"
        if path not in self.read:
            found = self.client.find(path)
            self.read[path] = None if found is None else contents(kind, found)
        data = self.read[path]
        if data is None and not reference.get("optional"):
            raise NotReady("CreateContainerConfigError", f'{kind.removesuffix("s")} "{name}" not found')
        return data or {}

    def one(self, kind: str, reference: Object) -> bytes | None:
        data = self.data(kind, reference)
        if reference["key"] not in data and not reference.get("optional"):
            message = f"couldn't find key {reference['key']} in {kind} {self.namespace}/{reference['name']}"
            raise NotReady("CreateContainerConfigError", message)
        return data.get(reference["key"])


def contents(kind: str, item: Object) -> dict[str, bytes]:
    encoded = item.get("data" if kind == "secrets" else "binaryData") or {}
    plain = {} if kind == "secrets" else item.get("data") or {}
    return {name: base64.b64decode(value) for name, value in encoded.items()} | {name: value.encode() for name, value in plain.items()}


def field(pod: Object, path: str) -> str:
    """A field of a pod, as the downward API gives it."""
    entry = re.fullmatch(r"metadata\.(labels|annotations)\['(.*)'\]", path)
    if entry:
        return pod["metadata"].get(entry[1], {}).get(entry[2], "")
    if path in ("metadata.labels", "metadata.annotations"):
        entries = pod["metadata"].get(path.removeprefix("metadata."), {})
        return "\n".join(f'{name}="{value}"' for name, value in sorted(entries.items()))
    if path == "status.podIPs":
        path = "status.podIP"
    value: Any = pod
    for part in path.split("."):
        value = value.get(part, "") if isinstance(value, dict) else ""
    return str(value)


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces `$(NAME)`. A name that is not known stays as it is, and `$$` is a dollar sign."""

    def replace(match: re.Match[str]) -> str:
        if match[0] == "$$":
            return "$"
        return variables.get(match[1], match[0])

    return re.sub(r"\$\$|\$\(([^()]*)\)", replace, text)


def variables(pod: Object, container: Object, settings: Settings, defaults: dict[str, str]) -> dict[str, str]:
    """The environment of a container. Later sources win, and a value may refer to earlier ones."""
    found = dict(defaults)
    for source in container.get("envFrom", []):
        data = settings.config_map(source["configMapRef"]) if "configMapRef" in source else settings.secret(source["secretRef"])
        found |= {source.get("prefix", "") + name: value.decode() for name, value in data.items()}
    for entry in container.get("env", []):
        source = entry.get("valueFrom") or {}
        value: bytes | str | None
        if not source:
            value = expand(entry.get("value", ""), found)
        elif "fieldRef" in source:
            value = field(pod, source["fieldRef"]["fieldPath"])
        elif "configMapKeyRef" in source:
            value = settings.one("configmaps", source["configMapKeyRef"])
        elif "secretKeyRef" in source:
            value = settings.one("secrets", source["secretKeyRef"])
        else:
            raise NotReady("CreateContainerConfigError", f"the test bed has no {', '.join(source)} for variables")
        if value is not None:
            found[entry["name"]] = value.decode() if isinstance(value, bytes) else value
    return found
