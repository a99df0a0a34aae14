"""The releases, and what the recorder of their archives shares with the tests that read them."""

import hashlib
import json
import pathlib

from harness.workplace import ROOT, Workplace

# Oldest first.
RELEASES = "014bde40", "41c4b89", "b4ca147", "f2dccb1b", "4f1170cf", "dc991dcd", "4a95e114"
RELEASES_WITH_STATES = RELEASES[RELEASES.index("dc991dcd") :]
RELEASES_WITH_STANDBY = RELEASES[RELEASES.index("4a95e114") :]
STANDBY_KEYS = "/tikv-pitr/v1/standby"
RECORDINGS = ROOT / "tests" / "golden" / "released"
KEY_PREFIX = "key/"


def log_start_flags(place: Workplace, program: str) -> tuple[str, ...]:
    """Version 0.1.0 may refuse to log all keys of a cluster that has PD's initial regions."""
    return ("--prefix", KEY_PREFIX) if "0.1.0" in place.run(program, "--version") else ()


def archived_checkpoint(archive: pathlib.Path) -> int:
    """Reads the files instead of asking the current program, which may write to an archive that it opens."""
    return max((int.from_bytes(file.read_bytes(), "little") for file in archive.glob("v1/global_checkpoint/*.ts")), default=0)


def digest(data: dict[bytes, bytes]) -> str:
    return hashlib.sha256("".join(f"{key.hex()} {value.hex()}\n" for key, value in sorted(data.items())).encode()).hexdigest()


def scan(place: Workplace, archive: pathlib.Path, at: int | str, *flags: str) -> dict[bytes, bytes]:
    """Returns all keys and values that the current program reads from an archive."""
    lines = place.tikv_pitr("scan", "-s", f"local://{archive}", "--at", at, "--temp-dir", place.folder, "--json", *flags).splitlines()
    return {bytes.fromhex(entry["key"]): bytes.fromhex(entry["value"]) for entry in map(json.loads, lines)}
