name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: debian:12 # ./run installs this system's packages.
      # The tests make network namespaces, mounts and firewall rules, and keep their data in /dev/shm.
      options: --privileged --init --shm-size=6g
    steps:
      # Without git, the checkout would have no history, from which the tests install the earlier releases.
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Docker mounts /dev/shm with noexec. The tests run programs from their data, so ./run would use the disk instead.
      - run: mount -o remount,exec /dev/shm
      - uses: mamba-org/setup-micromamba@v2 # Debian 12 has neither Python.
      - run: |
          for version in 3.15 3.14; do
            micromamba create --yes --quiet --prefix /opt/python$version --channel conda-forge python=$version
            ln -s /opt/python$version/bin/python$version /usr/local/bin/
          done
      - run: bash .ci/run
