"""Fits a site's Postfix to its node: the lines that it needs, and the settings that defeat a feature.

`api` has both calls, and `extension` makes the node's alarm of the second. `use` says what the node offers. `paths`
and `filter_rules` work out how mail travels through the site. `greylisting`, `shared_tables`, `quarantine_lines` and
`quarantine_check` have the rules, and `edits` turns changes into commands. Nothing here writes a file of Postfix.
"""
