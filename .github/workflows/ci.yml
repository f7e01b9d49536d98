# The scripts in .ci define all checks. This workflow only calls them. It has never been run on GitHub.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 360 || 90 }}
    container:
      image: rust:1.100-bookworm
      # Some tests create namespaces, mount file systems and set firewall rules.
      options: --privileged
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          # Debian's versions of these are too old. That GCC can't see Debian's OpenSSL.
          environment-name: tools
          create-args: python=3.14 openjdk=25 maven=3.10 go=1.27 nodejs=26 gcc=16 gxx=16 openssl=3 pkg-config
      - run: echo "$MAMBA_ROOT_PREFIX/envs/tools/bin" >>"$GITHUB_PATH"
      - if: github.event_name != 'schedule'
        run: .ci/run
      - if: github.event_name == 'schedule'
        run: .ci/long
