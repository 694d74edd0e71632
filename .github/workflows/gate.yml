name: Gate
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: gate-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true
env:
  RUST_VERSION: 1.100.1
  CACHE: /opt/gate
jobs:
  pieces:
    runs-on: ubuntu-24.04
    outputs:
      arguments: ${{ steps.list.outputs.arguments }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: List the runs of the gate
        id: list
        # A change gets one run with a deadline. At night and by hand, all stages run, each on the disk of its own runner.
        shell: python
        env:
          PYTHONPATH: .ci
        run: |
          import json, os
          from gate.table import STAGES
          is_change = os.environ["GITHUB_EVENT_NAME"] in ("push", "pull_request")
          with open(os.environ["GITHUB_OUTPUT"], "a") as output:
              print("arguments=" + json.dumps([""] if is_change else [f"all {name}" for name in STAGES]), file=output)
  gate:
    needs: pieces
    strategy:
      fail-fast: false
      matrix:
        arguments: ${{ fromJSON(needs.pieces.outputs.arguments) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # The gate builds earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install "$RUST_VERSION" --profile default && rustup default "$RUST_VERSION"
      - name: Let root reach the home directory
        # Its mode is 750, and after `unshare --map-root-user`, root has no privileges over the files of other users.
        run: chmod o+x "$HOME"
      - run: sudo install -d -o "$USER" "$CACHE"
      - uses: actions/cache/restore@v4
        id: cache
        with:
          path: ${{ env.CACHE }}
          # Only an exact key restores it, so that unused builds do not pile up. Only a push saves it.
          key: gate-${{ env.RUST_VERSION }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/tools', '.ci/releases') }}
      - name: Run the gate
        # As root, because tests make network namespaces and mounts.
        run: |
          sudo chown -hR root "$CACHE"
          # shellcheck disable=SC2086 # a list of words
          sudo env CI=true "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" "XDG_CACHE_HOME=$CACHE" "CARGO_HOME=$CACHE/cargo" \
            .ci/run $ARGUMENTS
          sudo chown -hR "$USER" "$CACHE"
        env:
          ARGUMENTS: ${{ matrix.arguments }}
      - uses: actions/cache/save@v4
        if: github.event_name == 'push' && steps.cache.outputs.cache-hit != 'true'
        with:
          path: ${{ env.CACHE }}
          key: ${{ steps.cache.outputs.cache-primary-key }}
