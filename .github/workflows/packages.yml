name: Packages
on:
  push:
    # The pattern matches no slash, and so no tag of the Go module.
    tags: ["*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install 1.100.1 --profile default && rustup default 1.100.1
      - run: deploy/packages/build
      - run: sudo apt-get update && sudo apt-get install --yes netcat-openbsd qemu-user-static redis-tools
      - run: npm ci --ignore-scripts --prefix client/typescript
      - name: Let root reach the home directory
        # Its mode is 750, and after `unshare --map-root-user`, root has no privileges over the files of other users.
        run: chmod o+x "$HOME"
      - run: tests/packaging/installation/run
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
