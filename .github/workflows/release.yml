# Publishes a release when its tag is pushed. This workflow has never run; see "Publishing" in dev/releases.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.11
            3.12
            3.13
            3.14
            3.15
      - name: Install Kubernetes and Helm
        uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: tools
          create-args: >-
            --channel conda-forge
            kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm=3 etcd coredns
          init-shell: none
      - name: Install the programs for clean roots and containers
        # The runner already has Docker, containerd and runc.
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends busybox conntrack containernetworking-plugins \
            debian-archive-keyring iptables mmdebstrap slirp4netns tini
          sudo modprobe br_netfilter
      - name: Build and try all files
        run: |
          sudo git config --system --add safe.directory "$PWD"
          sudo env PATH="$PATH:$MAMBA_ROOT_PREFIX/envs/tools/bin" \
            README_LINKS="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME" \
            make release PULL=1 TAG="$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist
          if-no-files-found: error

  # The jobs that can publish run none of the project's code.
  python-packages:
    needs: build
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - name: Select the source archive and the wheels
        run: |
          (cd dist && sha256sum --check SHA256SUMS)
          mkdir packages
          cp dist/pico_proxy-*.tar.gz dist/pico_proxy-*.whl packages
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: packages

  github-release:
    needs: python-packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          sparse-checkout: CHANGELOG.md
          sparse-checkout-cone-mode: false
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - name: Create the release, with its section of the changelog
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { inside = ($2 == version); next } inside' CHANGELOG.md \
            | sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" >notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "Pico ${GITHUB_REF_NAME#v}" --notes-file notes.md
