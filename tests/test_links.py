"""Every relative link in the documents leads to a file that is there, and every anchor to a heading."""

import pathlib
import re
import unittest
import urllib.parse

ROOT = pathlib.Path(__file__).resolve().parent.parent
PAGES = [ROOT / name for name in ("README.md", "ARCHITECTURE.md", "CHANGELOG.md", "GLOSSARY.md", "SECURITY.md")]
PAGES += sorted((ROOT / "docs").rglob("*.md")) + [ROOT / "core/format/STORED_FORMS.md", ROOT / "tests/sim/FAULTS.md"]
CODE = re.compile(r"^```.*?^```$|`[^`\n]*`", re.M | re.S)
LINK = re.compile(r"\]\(([^()\s]+)\)")


def prose(page):
    """The text without code, in which brackets mean something else."""
    return CODE.sub("", page.read_text())


def anchors(page):
    """What the headings of a page are called in links, as GitHub makes it."""
    found = set()
    for line in re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.M | re.S).splitlines():
        heading = re.match(r"#{1,6} +(.*)", line)
        if heading:
            text = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading[1]).strip().lower()
            anchor = base = re.sub(r"[^\w\- ]", "", text).replace(" ", "-")
            again = 0
            while anchor in found:
                again += 1
                anchor = f"{base}-{again}"
            found.add(anchor)
    return found


def broken(page):
    for link in LINK.findall(prose(page)):
        target = urllib.parse.urlsplit(link)
        if target.scheme or target.netloc:
            continue
        path = (page.parent / urllib.parse.unquote(target.path)).resolve() if target.path else page
        if not path.exists():
            yield f"{link}: there is no such file"
        elif target.fragment and (path.suffix != ".md" or target.fragment not in anchors(path)):
            yield f"{link}: there is no such heading"


class Links(unittest.TestCase):
    def test_every_relative_link_leads_somewhere(self):
        self.assertGreater(sum(len(LINK.findall(prose(page))) for page in PAGES), 50)
        found = [f"{page.relative_to(ROOT)}: {why}" for page in PAGES for why in broken(page)]
        self.assertEqual(found, [])

    def test_every_page_is_reached_from_the_readme(self):
        reached, todo = set(), [ROOT / "README.md"]
        while todo:
            page = todo.pop()
            if page in reached or page.suffix != ".md" or not page.exists():
                continue
            reached.add(page)
            links = (urllib.parse.urlsplit(link) for link in LINK.findall(prose(page)))
            todo += [(page.parent / link.path).resolve() for link in links if link.path and not link.scheme]
        self.assertEqual([str(page.relative_to(ROOT)) for page in PAGES if page not in reached], [])


if __name__ == "__main__":
    unittest.main()
