"""Installs each package outside the checkout, and runs the demo and the commands of the README with its program."""

import filecmp
import pathlib
import shutil
import stat

from interop.debian import against_installing
from interop.launchers.programs import program
from shipped.files import DEB, RPM, TAR, InFolder, released, run, tools, unpack_image, unpack_tar
from shipped.user import User


class Packages(InFolder):
    def use(self, installed: pathlib.Path, root: pathlib.Path | None = None) -> User:
        self.assertTrue(filecmp.cmp(installed, unpack_tar(released(TAR), self.folder / "reference"), shallow=False), "the packages have different programs")
        user = User(self.folder / "home", f"/{installed.relative_to(root)}" if root else installed, root)
        user.run_demo()
        user.run_readme()
        return user

    def test_tar(self) -> None:
        self.use(unpack_tar(released(TAR), self.folder / "local"))

    def test_deb(self) -> None:
        run("dpkg-deb", "--extract", released(DEB), self.folder / "root")
        self.use(self.folder / "root/usr/bin/tikv-pitr")

    def test_rpm_is_installed_used_and_removed(self) -> None:
        root = self.folder / "root"
        root.mkdir()
        run("tar", "-xf", program("debian"), "-C", root)
        # Its scripts need a system, and the database of a Debian knows none of the dependencies.
        rpm = tools("packaging") / "bin/rpm", "--root", root, "--dbpath", "/var/lib/rpm", "--define", "_tmppath /var/tmp", "--nodeps"
        run(*rpm, "--install", released(RPM))
        run(*rpm, "--verify", "tikv-pitr")
        self.assertEqual(run("chroot", root, "stat", "--format=%U:%G %a", "/etc/tikv-pitr"), "root:tikv-pitr 750\n")
        self.assertEqual(run("chroot", root, "stat", "--format=%U:%G %a", "/var/lib/tikv-pitr"), "tikv-pitr:tikv-pitr 2770\n")
        self.assertEqual(stat.S_IMODE((root / "etc/tikv-pitr/credentials.env").stat().st_mode), 0o600)
        self.assertIn("ExecStart=/usr/bin/tikv-pitr ", (root / "usr/lib/systemd/system/tikv-pitr.service").read_text())
        self.use(root / "usr/bin/tikv-pitr")

        configuration, archive = root / "etc/tikv-pitr/tikv-pitr.toml", root / "var/lib/tikv-pitr/daily"
        configuration.write_text("# edited\n")
        archive.mkdir(parents=True)
        run(*rpm, "--upgrade", "--replacepkgs", released(RPM))
        self.assertEqual(configuration.read_text(), "# edited\n")
        run(*rpm, "--erase", "tikv-pitr")
        self.assertCountEqual(root.rglob("*tikv-pitr*"), [configuration.parent, configuration.with_suffix(".toml.rpmsave"), archive.parent])
        self.assertTrue(archive.is_dir())

    def test_image(self) -> None:
        root = self.folder / "root"
        configuration = unpack_image(root)
        self.assertEqual(configuration["Entrypoint"] + configuration["Cmd"], ["tikv-pitr", "serve", "--config", "/etc/tikv-pitr/tikv-pitr.toml"])
        self.assertEqual(list(configuration["Volumes"]), ["/tmp"])
        self.assertRegex((root / "etc/passwd").read_text(), rf"(?m)^{configuration['User']}:x:[1-9]")
        self.assertIn("BEGIN CERTIFICATE", (root / "etc/ssl/certs/ca-certificates.crt").read_text())
        self.use(root / "usr/bin/tikv-pitr", root)
        # The way in which pods start it.
        shell = User(self.folder / "pod", "/bin/env", root)
        printed = shell.run(shell.program, "-i", *configuration["Env"], "sh", "-c", "printf %s version | sed '' >word && exec tikv-pitr $(cat word)")
        self.assertIn("commit:", printed)
        self.assertRegex(shell.run(shell.program, "cat", "/proc/self/status"), r"(?s)\nUid:\t[1-9].*\nCapEff:\t0+\n")

    def test_oldest_glibc(self) -> None:
        """A file system with the libraries of CentOS 7."""
        root, image = self.folder / "root", self.folder / "image"
        installed = unpack_tar(released(TAR), root / "usr")
        shutil.copytree(tools("amd64") / "x86_64-conda-linux-gnu/sysroot/lib64", root / "lib64", symlinks=True, ignore=shutil.ignore_patterns("*.a", "locale"))
        self.assertTrue((root / "lib64/libc-2.17.so").is_file())
        # `volumes recover` needs a shell, and the image has a static one.
        unpack_image(image)
        shutil.copytree(image / "bin", root / "bin", symlinks=True)
        self.use(installed, root)


class Service(against_installing.Installing):
    """docs/installing.md in a Debian with systemd, with the packages of the release."""

    def provide_packages(self, dist: pathlib.Path) -> None:
        dist.mkdir()
        for pattern in DEB, TAR:
            shutil.copy(released(pattern), dist)
