# This is a workflow of its own, because GitHub disables a workflow with a schedule after 60 days without activity.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    # Each part has a machine to itself, because some tests measure time. A part is never repeated automatically.
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part:
          - library
          - simulation
          - fuzz
          - versions
          - browser
          - e2e
          - releases
          - links
          - mail-hosts
          - setups
          - containers
          - chaos
          - acceptance
          - soak
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container: # ci.yml explains the container and the first steps.
      image: debian:12
      # The test machines are overlay mounts, whose files cannot lie on the container's own overlay.
      options: --privileged --init --shm-size=6g --volume /tmp --volume /var/tmp --volume /var/cache/raftcluster-tests
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: mount -o remount,exec /dev/shm
      - uses: mamba-org/setup-micromamba@v2 # Debian 12 has neither Python.
      - run: |
          for version in 3.15 3.14; do
            micromamba create --yes --quiet --prefix /opt/python$version --channel conda-forge python=$version
            ln -s /opt/python$version/bin/python$version /usr/local/bin/
          done
      - run: ./run nightly ${{ matrix.part }}
