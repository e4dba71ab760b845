"""Hooks for MkDocs, which let the same pages be read in the repository and as a site."""

import re
from pathlib import Path
from typing import Any

DOCS = Path(__file__).resolve().parent
LINK = re.compile(r"(?<!!)\[((?:[^\[\]]|\[[^\]]*\])*)\]\(([^)#\s]+)[^)\s]*\)")


def _entry(path: Path) -> Any:
    """Return a page's entry in the navigation. The README of a directory stands for the pages that it links to."""
    if path.name != "README.md":
        return path.relative_to(DOCS).as_posix()
    linked = [target for _, target in LINK.findall(path.read_text("utf-8")) if "/" not in target]
    return [f"{path.parent.name}/{name}" for name in dict.fromkeys([path.name, *linked])]


def on_config(config: Any) -> None:
    """Build the navigation from the headings and links of the index."""
    config.nav = [{"Home": "README.md"}]
    section = entries = []
    for line in (DOCS / "README.md").read_text("utf-8").splitlines():
        if line.startswith("## "):
            section = entries = []
            config.nav.append({line[3:]: section})
        elif line.startswith("### "):
            entries = []
            section.append({line[4:]: entries})
        elif (link := LINK.search(line)) and not link[2].startswith("../"):
            entries.append({link[1]: _entry(DOCS / link[2])})


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    """Turn links to other files of the repository into text with the path as a tooltip, as the site lacks them."""

    def replace(link: re.Match[str]) -> str:
        target = (Path(page.file.abs_src_path).parent / link[2]).resolve()
        if "://" in link[2] or target.is_relative_to(DOCS) or not target.exists():
            return link[0]
        return f'<abbr title="{target.relative_to(DOCS.parent)}">{link[1]}</abbr>'

    return LINK.sub(replace, markdown)
