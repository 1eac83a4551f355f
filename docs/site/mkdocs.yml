# The manual as a site: `./run docs` builds it, and `./run docs serve` previews it.
site_name: raftcluster
site_description: Replicated objects for Python programs, and one greylist and quarantine for all MX hosts
docs_dir: ..
site_dir: ../../build/site
use_directory_urls: false # Links then work without a web server, too.
strict: true

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

exclude_docs: |
  /generators/
  /site/
not_in_nav: |
  /repository/

hooks:
  - hooks.py
watch:
  - ../../CHANGELOG.md
  - ../../CONTRIBUTING.md
  - ../../examples

theme:
  name: material
  font: false # The theme would load its fonts from the internet.
  features:
    - content.code.copy
    - navigation.footer
    - navigation.prune
    - navigation.sections
    - navigation.tabs
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
extra_css:
  - assets/manual.css # hooks.py copies this file from its own folder.
extra:
  generator: false
  polyfills:
    - assets/instead-of-iframe-worker.js # hooks.py makes this file.

plugins:
  - search:
      separator: '[\s\-.,:;=/()\[\]"]+' # `put` then finds `Queue.put`.
  - offline

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - toc:
      permalink: true
      toc_depth: 3

nav:
  - Start:
      - index.md
      - comparison.md
      - glossary.md
  - Python:
      - python/tutorial.md
      - python/embed.md
      - python/mail.md
      - python/errors.md
      - python/your-own-class.md
      - python/ready-made.md
      - python/changing-a-class.md
      - python/testing.md
      - python/configuration.md
      - python/leases.md
      - python/extensions.md
  - Mail:
      - mail/quickstart.md
      - mail/postfix.md
      - mail/greylisting.md
      - mail/moving-in.md
      - mail/mail-log.md
      - mail/shared-tables.md
      - mail/quarantine.md
      - mail/help-desk.md
  - Cluster:
      - cluster/install.md
      - cluster/forming.md
      - cluster/containers.md
      - cluster/members.md
      - cluster/monitoring.md
      - cluster/backup.md
      - cluster/upgrade.md
      - cluster/repair.md
  - Background:
      - background/guarantees.md
      - repository/raftcluster/consensus/DESIGN.md
      - background/security.md
      - background/performance.md
  - Reference:
      - reference/cli.md
      - reference/settings.md
      - reference/alarms.md
      - reference/limits.md
      - reference/exit-codes.md
      - reference/json.md
      - reference/metrics.md
      - reference/events.md
      - reference/mail-log.md
      - Python:
          - Overview: reference/python.md
          - Replicated objects: reference/python/objects.md
          - Ready-made objects: reference/python/ready-made.md
          - Tests: reference/python/testing.md
          - Nodes and workers: reference/python/nodes.md
          - Errors: reference/python/errors.md
          - State machines: reference/python/state-machines.md
          - Extensions: reference/python/extensions.md
          - Configuration, leases and notifications: reference/python/configuration.md
          - Greylisting: reference/python/greylisting.md
          - Quarantine: reference/python/quarantine.md
          - Postfix: reference/python/postfix.md
          - Shared tables: reference/python/shared-tables.md
          - Logs and reports: reference/python/logs.md
          - Members and certificates: reference/python/members.md
          - Backups and verification: reference/python/backups.md
          - Repeatable changes: reference/python/repeatable-changes.md
          - Status: reference/python/status.md
          - Installation over SSH: reference/python/installation.md
          - Discovery of hosts: reference/python/discovery.md
          - Types of results: reference/python/types.md
  - Project:
      - repository/CHANGELOG.md
      - repository/CONTRIBUTING.md
      - SECURITY.md
      - repository/tests/REQUIREMENTS.md
      - repository/raftcluster/README.md
      - contributing/architecture.md
      - contributing/life-cycle.md
      - contributing/greylist-rules.md
      - contributing/compatibility.md
