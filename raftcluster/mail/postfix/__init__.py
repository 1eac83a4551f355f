"""Postfix integration: generates the configuration that a node needs, and finds settings that defeat a feature.

Start with `api`. `extension` runs the check from `api` in the node, and raises an alarm for errors. `examination` adds
what only a running Postfix can show. `use` describes what the node offers.

`restrictions`, `relaying`, `policy_services`, `paths`, `filter_rules` and `instances` determine how mail travels
through the site. The modules that end in `_lines` or `_check` each have the rules for one feature, as do
`shared_tables` and `moving_in`. `syntax` finds typos, and `port_clashes` finds other uses of the node's port.
`edits` turns changes into commands. Nothing here writes to Postfix's files.

The package cannot see a rule in a database, in a file larger than 1 MiB, or in a file that its user cannot read. Nor
can it always tell whether Postfix was reloaded since its files changed.

These terms have a fixed meaning in the package:

* A *setting* is a parameter of main.cf, or a service's override of one in master.cf, written as `smtp/inet/NAME`.
* An *entrance* is an SMTP server that accepts mail from other sites.
* A *policy check*, called `question` in identifiers, is a `check_policy_service` restriction.
* The *mark* is the header that a spam filter adds, and a *mapping* is a parameter that rewrites or adds addresses.
"""
