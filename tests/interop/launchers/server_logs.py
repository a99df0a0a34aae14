"""Reads the logs of TiKV and PD."""

import collections
import pathlib
import re

WARNING = re.compile(r'^\[[^]]+\] \[(?:WARN|ERROR)\] \[[^]]*\] \["?(.*?)"?\](?: \[|$)', re.MULTILINE)


class ServerLog:
    """What a server logs from now on."""

    def __init__(self, path: pathlib.Path) -> None:
        self.path, self.offset = path, path.stat().st_size

    def warnings(self) -> collections.Counter[str]:
        """Counts warnings and errors by their message, without its numbers."""
        text = self.path.read_bytes()[self.offset:].decode(errors="replace")
        return collections.Counter(re.sub(r"\d+", "N", message)[:120] for message in WARNING.findall(text))
