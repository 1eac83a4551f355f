"""What MkDocs needs to make a site of the manual, beside mkdocs.yml. `./run docs` builds the site."""
