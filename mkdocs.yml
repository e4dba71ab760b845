# `make docs` builds the manual. Its navigation comes from docs/README.md.
site_name: txndb
hooks: [docs/hooks.py]
exclude_docs: hooks.py
use_directory_urls: false
theme:
  name: mkdocs
  color_mode: auto
  highlightjs: false # It would be loaded from another site.
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
