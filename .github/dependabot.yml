version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: { interval: weekly }
    groups:
      cargo: { patterns: ["*"] }
  - package-ecosystem: docker
    directory: /packaging
    schedule: { interval: weekly }
    ignore:
      - dependency-name: rust # follows .ci/toolchain
      - dependency-name: python # follows .python-version
  - package-ecosystem: github-actions
    directory: /
    schedule: { interval: weekly }
    groups:
      actions: { patterns: ["*"] }
