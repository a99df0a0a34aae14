"""The volumes of a pod, as folders of this machine."""

import os
import pathlib
from collections.abc import Callable

from interop.launchers.kubernetes.kubernetes_client import ApiError, KubernetesClient, Object
from interop.launchers.kubernetes.pod_sandbox import Mount
from interop.launchers.kubernetes.pod_settings import NotReady, Settings, expand, field


class Volumes:
    """Makes the folder of each volume, and keeps the files of config maps and secrets current."""

    def __init__(self, client: KubernetesClient, pod: Object, folder: pathlib.Path, token: Callable[[], str]) -> None:
        self.client, self.pod, self.folder, self.token = client, pod, folder, token
        self.namespace = pod["metadata"]["namespace"]
        self.group = pod["spec"].get("securityContext", {}).get("fsGroup")
        self.folders: dict[str, pathlib.Path] = {}

    def make(self) -> None:
        """Repeated until it succeeds."""
        settings = Settings(self.client, self.namespace)
        for volume in self.pod["spec"].get("volumes", []):
            try:
                self.folders[volume["name"]] = self.make_one(volume, settings)
            except (NotReady, ApiError) as error:
                # What a kubelet says where a volume is missing.
                raise NotReady("ContainerCreating", f'volume "{volume["name"]}": {error.message}') from error

    def make_one(self, volume: Object, settings: Settings) -> pathlib.Path:
        folder = self.folder / volume["name"]
        if "hostPath" in volume:
            return host_folder(volume["hostPath"])
        if "persistentVolumeClaim" in volume:
            folder = self.claimed(volume["persistentVolumeClaim"]["claimName"])
        elif "emptyDir" in volume:
            folder.mkdir(parents=True, exist_ok=True)
            folder.chmod(0o777)
        else:
            self.write(volume, self.files(volume, settings))
            return folder
        if self.group is not None:
            give(folder, self.group, 0o660)
        return folder

    def refresh(self) -> None:
        """Brings what has changed since. A token is valid for longer than a test takes."""
        settings = Settings(self.client, self.namespace)
        for volume in self.pod["spec"].get("volumes", []):
            if "configMap" in volume or "secret" in volume:
                try:
                    self.write(volume, self.files(volume, settings))
                except NotReady:
                    # It was deleted. The pod keeps what it has.
                    pass

    def write(self, volume: Object, files: dict[str, bytes]) -> None:
        folder = self.folder / volume["name"]
        folder.mkdir(parents=True, exist_ok=True)
        mode = next((source["defaultMode"] for source in volume.values() if "defaultMode" in source), 0o644)
        for old in folder.rglob("*"):
            if old.is_file() and str(old.relative_to(folder)) not in files:
                old.unlink()
        for name, content in files.items():
            path = folder / name
            if path.exists() and path.read_bytes() == content:
                continue
            path.parent.mkdir(parents=True, exist_ok=True)
            # A reader sees the old file or the new one.
            new = path.with_name(f"{path.name}.new")
            new.write_bytes(content)
            new.chmod(mode)
            if self.group is not None:
                give(new, self.group, 0o440)
            new.replace(path)

    def claimed(self, claim: str) -> pathlib.Path:
        bound = self.client.get(f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims/{claim}")
        volume = self.client.get(f"/api/v1/persistentvolumes/{bound['spec']['volumeName']}")
        if "hostPath" not in volume["spec"]:
            raise NotReady("ContainerCreating", f"the test bed has only volumes with a hostPath, unlike {volume['metadata']['name']}")
        return host_folder(volume["spec"]["hostPath"])

    def files(self, source: Object, settings: Settings) -> dict[str, bytes]:
        """The files of a volume, or of one source of a projected one."""
        if "projected" in source:
            parts = [self.files(part, settings) for part in source["projected"].get("sources", [])]
            return {name: content for part in parts for name, content in part.items()}
        if "configMap" in source:
            return chosen(settings.config_map(source["configMap"]), source["configMap"])
        if "secret" in source:
            return chosen(settings.secret(source["secret"]), source["secret"])
        if "serviceAccountToken" in source:
            return {source["serviceAccountToken"]["path"]: self.token().encode()}
        if "downwardAPI" in source and all("fieldRef" in item for item in source["downwardAPI"]["items"]):
            return {item["path"]: field(self.pod, item["fieldRef"]["fieldPath"]).encode() for item in source["downwardAPI"]["items"]}
        raise NotReady("ContainerCreating", f"the test bed has no volumes of the kind {', '.join(set(source) - {'name'})}")

    def mounts(self, container: Object, variables: dict[str, str]) -> list[Mount]:
        """Outer folders first: a mount would hide what lies in it already."""
        found = []
        for mount in container.get("volumeMounts", []):
            source = self.folders[mount["name"]]
            inner = mount.get("subPath") or expand(mount.get("subPathExpr", ""), variables)
            if inner:
                source = source / inner
                if not source.exists():
                    source.mkdir(parents=True)
            found.append(Mount(source, mount["mountPath"], mount.get("readOnly", False)))
        return sorted(found, key=lambda mount: mount.target.rstrip("/").count("/"))


def host_folder(source: Object) -> pathlib.Path:
    path = pathlib.Path(source["path"])
    if source.get("type") == "DirectoryOrCreate":
        path.mkdir(parents=True, exist_ok=True)
    if not path.exists():
        raise NotReady("ContainerCreating", f"there is no {path} on the node")
    return path


def chosen(data: dict[str, bytes], source: Object) -> dict[str, bytes]:
    """The keys that a source lists, under the paths that it gives them; all if it lists none."""
    if "items" not in source:
        return data
    missing = [item["key"] for item in source["items"] if item["key"] not in data]
    if missing and not source.get("optional"):
        raise NotReady("ContainerCreating", f"references non-existent config key: {missing[0]}")
    return {item["path"]: data[item["key"]] for item in source["items"] if item["key"] in data}


def give(top: pathlib.Path, group: int, mode: int) -> None:
    """Gives files to a group, as `fsGroup` asks for."""
    for path in (top, *top.rglob("*")):
        if path.is_symlink():
            continue
        os.chown(path, -1, group)
        # New files in a folder get its group.
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else mode))
