"""The layers of the crates, their freedom from import cycles, and the names that pages and modules use."""

import graphlib
import pathlib
import re
import tomllib
import unittest

ROOT = pathlib.Path(__file__).resolve().parent.parent
# The fuzz targets are tests by what they do.
TEST_FOLDERS = {"tests", "fuzz"}
VAGUE = {"utils.rs", "util.rs", "common.rs", "helpers.rs", "misc.rs"}
COMMIT = re.compile(r"\b(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7,40}\b")
# Two releases print each of these.
AMBIGUOUS_VERSION = re.compile(r"(?<![\d.])0\.[12]\.0\b(?!\.\d)")
# Each may depend only on itself and on those before it.
LAYERS = ("proto", "core", "observer", "restore-worker", "ops", "sidecar")
# Only each other and the program may depend on these.
APPLICATIONS = {"ops/juicefs", "ops/tables", "ops/operator"}
ACYCLIC_CRATES = ("core/archive", "restore-worker", "ops/catalog", "ops/reader", "ops/recovery-window")
# The path of a Rust module in its crate; empty for the root.
Module = tuple[str, ...]


class Source:
    """A Rust file, parted into code and the tests at its end."""

    def __init__(self, path):
        self.path = path.relative_to(ROOT)
        self.lines = path.read_text().splitlines()
        # The playground is a program that users run.
        folders = self.path.parts[1:] if self.path.is_relative_to("tests/playground") else self.path.parts
        in_test_folder = bool(TEST_FOLDERS & set(folders))
        self.whole_is_test = in_test_folder or bool(re.search(r"^(tests|fixture)$|_tests$", self.path.stem))
        self.code = [] if self.whole_is_test else self.lines[: self.first_test_line()]

    def first_test_line(self):
        for number, line in enumerate(self.lines):
            following = self.lines[number + 1] if number + 1 < len(self.lines) else ""
            if line == "#[cfg(test)]" and re.match(r"(?:pub\(super\) )?mod \w+ \{", following):
                return number
        return len(self.lines)


def sources():
    tracked = (path for path in sorted(ROOT.rglob("*.rs")) if "target" not in path.relative_to(ROOT).parts)
    return [Source(path) for path in tracked]


def imports(crate: pathlib.Path) -> dict[Module, set[Module]]:
    """For each file of a crate, the other files that its production code names. A re-export counts as an import."""
    code = {
        tuple(part for part in source.path.relative_to(crate).with_suffix("").parts if part != "mod"): "\n".join(source.code)
        for source in sources()
        if source.code and source.path.is_relative_to(crate) and source.path != crate / "lib.rs"
    }
    graph: dict[Module, set[Module]] = {module: set() for module in code}
    for module, text in code.items():
        for path in paths_in(re.sub(r"pub\([^)]*\)", "", text)):
            target = module
            for name in path.split("::"):
                if name == "crate":
                    target = ()
                elif name == "super":
                    target = target[:-1]
                elif (*target, name) in code:
                    target = (*target, name)
                elif name != "self":
                    break
            if target != module:
                graph[module].add(target)
    return graph


def paths_in(code: str) -> list[str]:
    """The paths in Rust code, with `a::{b, c}` expanded to `a::b` and `a::c`."""

    def expand(group: re.Match[str]) -> str:
        return ",".join(group[1] + name.strip() for name in group[2].split(",") if name.strip())

    code, expanded = re.sub(r"(?m)^\s*//.*", "", code), 1
    while expanded:
        code, expanded = re.subn(r"\b((?:\w+::)+)\{([^{}]*)\}", expand, code)
    return re.findall(r"\b\w+(?:::[\w*]+)+", code)


def dependencies() -> dict[str, set[str]]:
    """For the folder of each production crate, the folders of the crates that it depends on."""
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]
    folders = {name: entry["path"] for name, entry in workspace["dependencies"].items() if isinstance(entry, dict) and "path" in entry}
    crates = [path for member in workspace["members"] if member.startswith(LAYERS) for path in ROOT.glob(member)]
    return {
        str(crate.relative_to(ROOT)): {
            folders[name] for name in tomllib.loads((crate / "Cargo.toml").read_text()).get("dependencies", {}) if name in folders
        }
        for crate in crates
    }


class Tidy(unittest.TestCase):
    def test_every_test_that_the_list_of_faults_names_exists(self):
        faults = (ROOT / "tests" / "sim" / "FAULTS.md").read_text()
        named = {name for name in re.findall(r"`([a-z0-9_]+)`", faults) if name.count("_") > 2}
        written = {
            name
            for pattern in ("*.rs", "*.py")
            for path in ROOT.rglob(pattern)
            if "target" not in path.relative_to(ROOT).parts
            for name in re.findall(r"\b(?:fn|def) (\w+)", path.read_text())
        }
        self.assertGreater(len(named), 40)
        self.assertEqual(sorted(named - written), [])

    def test_pages_for_users_call_releases_by_their_names(self) -> None:
        pages = {path: path.read_text() for path in [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]}
        changelog = ROOT / "CHANGELOG.md"
        table = re.findall(r"^## Release names\n.*?(?=^## )", pages[changelog], re.M | re.S)[0]
        names = re.findall(r"^\| (\d\S*) \|", table, re.M)
        self.assertEqual(names, re.findall(r"^## (\d[\w.]*)", pages[changelog], re.M), "the table must name each release once")
        pages[changelog] = pages[changelog].replace(table, "")
        found = [
            f"{path.relative_to(ROOT)}: {word}"
            for path, text in pages.items()
            for word in COMMIT.findall(text) + AMBIGUOUS_VERSION.findall(text)
        ]
        self.assertEqual(found, [])

    def test_no_module_is_named_after_nothing(self):
        self.assertEqual([str(s.path) for s in sources() if s.path.name in VAGUE], [])

    def test_every_module_says_what_it_is(self):
        mute = [str(s.path) for s in sources() if s.code and not s.lines[0].startswith(("//!", "#!["))]
        self.assertEqual(mute, [])

    def test_each_folder_depends_only_on_earlier_layers(self) -> None:
        def layer(crate: str) -> int:
            return LAYERS.index(crate.partition("/")[0])

        graph = dependencies()
        self.assertIn("core/archive", graph["restore-worker"], "dependencies are not recognized")
        found = [f"{crate} depends on {used}" for crate in graph for used in graph[crate] if layer(used) > layer(crate)]
        self.assertEqual(found, [])

    def test_only_the_program_depends_on_the_applications(self) -> None:
        users = {crate for crate, used in dependencies().items() if used & APPLICATIONS}
        self.assertIn("sidecar", users)
        self.assertEqual({crate for crate in users - APPLICATIONS if not crate.startswith("sidecar")}, set())

    def test_each_module_of_archive_imports_only_earlier_layers(self) -> None:
        crate = pathlib.Path("core/archive/src")
        layers = re.findall(r"^//! \| \[?`(\w+)`", (ROOT / crate / "lib.rs").read_text(), re.MULTILINE)
        graph = imports(crate)
        self.assertCountEqual(layers, {module[0] for module in graph}, "the table in lib.rs must list every module")
        found = [
            f"{'::'.join(module)} imports {'::'.join(target)}"
            for module, targets in graph.items()
            for target in targets
            if target and layers.index(target[0]) > layers.index(module[0])
        ]
        self.assertEqual(found, [])

    def test_no_part_of_serve_imports_its_root(self) -> None:
        graph = imports(pathlib.Path("sidecar/daemon/src"))
        self.assertIn(("serve", "stop"), graph[("serve",)], "imports are not recognized")
        self.assertEqual([module for module, targets in graph.items() if ("serve",) in targets], [])

    def test_the_files_that_read_an_archive_have_no_import_cycle(self) -> None:
        for crate in ACYCLIC_CRATES:
            with self.subTest(crate=crate):
                graph = imports(pathlib.Path(crate, "src"))
                self.assertTrue(any(graph.values()), "imports are not recognized")
                # The root declares every module, so the use of one of its re-exports is a cycle too.
                graph[()] = set(graph)
                try:
                    graphlib.TopologicalSorter(graph).prepare()
                except graphlib.CycleError as error:
                    self.fail(" imports ".join("::".join(("crate", *module)) for module in reversed(error.args[1])))


if __name__ == "__main__":
    unittest.main()
