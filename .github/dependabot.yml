version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: { interval: weekly }
    ignore:
      - dependency-name: parking_lot # Cargo.toml has the reason
        versions: [">=0.13"]
    groups:
      cargo: { patterns: ["*"] }
  - package-ecosystem: docker
    directory: /packaging
    schedule: { interval: weekly }
    ignore:
      - dependency-name: rust # follows .ci/toolchain
      - dependency-name: python # follows .python-version
  - package-ecosystem: github-actions
    directories: ["/", "/.github/actions/*"] # "/" covers only the workflows
    schedule: { interval: weekly }
    groups:
      actions: { patterns: ["*"] }
