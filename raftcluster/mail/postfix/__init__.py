"""Fits a site's Postfix to its node: the lines that it needs, and the settings that defeat a feature.

Begin with `api`. `extension` makes the node's alarm of its check, and `examination` adds what only a running Postfix
can show. `use` says what the node offers.

`restrictions`, `relaying`, `policy_services`, `paths`, `filter_rules` and `instances` work out how mail travels through
the site. The modules that end in `_lines` or `_check` have the rules of one feature, as have `shared_tables` and
`moving_in`. `syntax` finds typing errors, `port_clashes` other uses of the node's port, and `refused_clients` clients
that cannot relay. `edits` turns changes into commands. Nothing here writes a file of Postfix.

These words have a fixed meaning in the package:

* A *setting* is a parameter of main.cf, or a service's override of one in master.cf, written as `smtp/inet/NAME`.
* An *entrance* is an SMTP server that takes mail from other sites.
* A *question* is a restriction `check_policy_service`.
* The *mark* is the header that a spam filter adds, and a *mapping* is a parameter that rewrites or adds addresses.
"""
