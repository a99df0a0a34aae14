"""The files of a release, and what can be checked without installing them."""

import functools
import json
import os
import pathlib
import re
import subprocess
import tempfile
import unittest
from typing import Any

from harness.workplace import ROOT, Failure

DIST = pathlib.Path(os.environ.get("PITR_DIST") or ROOT / "dist")
# Those of the architecture that can run here.
DEB, RPM, TAR, IMAGE = "*_amd64.deb", "*.x86_64.rpm", "*-x86_64.tar.gz", "*-x86_64.oci.tar"
OLDEST_GLIBC = (2, 17)
GLIBC_LIBRARY = r"lib(c|m|dl|rt|util|pthread)\.so\.\d|ld-linux-.*"


def run(*command: object, **options: Any) -> str:
    done = subprocess.run([str(part) for part in command], stdin=subprocess.DEVNULL, capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise Failure(f"`{' '.join(map(str, command))}` ended with {done.returncode}:\n{done.stdout[-3000:]}{done.stderr[-6000:]}")
    return str(done.stdout)


def released(pattern: str) -> pathlib.Path:
    found = list(DIST.glob(pattern))
    if len(found) != 1:
        raise Failure(f"{DIST} has {len(found)} files that match {pattern} instead of one; run `make release`")
    return found[0]


@functools.cache
def tools(name: str) -> pathlib.Path:
    return pathlib.Path(run(ROOT / "scripts/release/tools", name).strip())


def unpack_tar(archive: pathlib.Path, prefix: pathlib.Path) -> pathlib.Path:
    """Returns the program."""
    prefix.mkdir(parents=True)
    run("tar", "-xf", archive, "-C", prefix, "--strip-components=1")
    return prefix / "bin/tikv-pitr"


def unpack_image(root: pathlib.Path) -> Any:
    """Returns the configuration of the image."""

    def blob(descriptor: Any) -> pathlib.Path:
        return pathlib.Path(layout, "blobs", *descriptor["digest"].split(":"))

    root.mkdir()
    with tempfile.TemporaryDirectory() as layout:
        run("tar", "-xf", released(IMAGE), "-C", layout)
        (descriptor,) = json.loads(pathlib.Path(layout, "index.json").read_text())["manifests"]
        manifest = json.loads(blob(descriptor).read_text())
        for layer in manifest["layers"]:
            run("tar", "-xpf", blob(layer), "-C", root)
        return json.loads(blob(manifest["config"]).read_text())["config"]


class InFolder(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-release-")
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)
        self.folder.chmod(0o755)


class Files(InFolder):
    def test_every_file_has_its_checksum(self) -> None:
        checked = [line.removesuffix(": OK") for line in run("env", "LC_ALL=C", "sha256sum", "--check", "SHA256SUMS", cwd=DIST).splitlines()]
        self.assertCountEqual(checked, [path.name for path in DIST.glob("tikv-pitr*")])

    def test_the_program_is_that_of_this_commit(self) -> None:
        version = json.loads(run(unpack_tar(released(TAR), self.folder / "usr"), "version", "--json"))
        self.assertEqual(version["commit"], run("git", "rev-parse", "--short=12", "HEAD", cwd=ROOT).strip())

    def test_each_program_needs_only_an_old_glibc_and_has_no_path_of_the_build(self) -> None:
        for archive in {released(TAR), *DIST.glob("*.tar.gz")}:
            program = unpack_tar(archive, self.folder / archive.name)
            headers = run("env", "LC_ALL=C", "readelf", "--dynamic", "--version-info", program)
            self.assertLessEqual(max((2, int(minor)) for minor in re.findall(r"GLIBC_2\.(\d+)", headers)), OLDEST_GLIBC, archive.name)
            libraries = re.findall(r"Shared library: \[(.*)]", headers)
            self.assertEqual([name for name in libraries if not re.fullmatch(GLIBC_LIBRARY, name)], [], archive.name)
            self.assertNotRegex(headers, "RPATH|RUNPATH")
            self.assertEqual(re.findall(rb"[\w./-]{0,40}(?:/tikv-pitr/release|/\.cargo)/[\w./-]*", program.read_bytes())[:5], [], archive.name)

    def test_the_rpm_requires_only_what_rhel_7_has(self) -> None:
        query = tools("packaging") / "bin/rpm", "--dbpath", self.folder, "--query", "--package", released(RPM)
        requires, provides = (set(run(*query, option).splitlines()) for option in ("--requires", "--provides"))
        known = rf"/bin/sh|/usr/sbin/useradd|ca-certificates|rtld|rpmlib\((CompressedFileNames|FileDigests|PayloadFilesHavePrefix)\)|{GLIBC_LIBRARY}"
        self.assertIn("libc.so.6()(64bit)", requires)
        self.assertEqual([name for name in requires - provides if not re.match(known, name)], [])

    def test_the_sbom_lists_what_is_shipped_and_no_tool_of_the_tests(self) -> None:
        names = {component["name"] for component in json.loads(released("*-x86_64.cdx.json").read_text())["components"]}
        self.assertLessEqual({"pitr-sidecar", "librocksdb-sys", "rustls", "libc6", "busybox-static"}, names)
        self.assertEqual(names & {"pitr-playground", "proptest", "windows-sys"}, set())

    def test_helm_accepts_the_chart(self) -> None:
        helm, chart = tools("packaging") / "bin/helm", (released("*.tgz"), "--set", "image=registry.example/tikv-pitr")
        run(helm, "lint", "--strict", *chart)
        self.assertIn("registry.example/tikv-pitr", run(helm, "template", "tikv-pitr", *chart))
