name: Bug report
description: Something does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        Two leaders at once, or a fencing token that repeats or goes back, is a vulnerability: please
        report it privately, as SECURITY.md describes.
  - type: input
    id: version
    attributes:
      label: Version
      description: Of dynamo-elector, with the features that you enable, and of Rust.
      placeholder: 0.1.0 with axum, Rust 1.100
    validations:
      required: true
  - type: input
    id: timing
    attributes:
      label: Timing
      description: The profile, or every value that you set.
      placeholder: "Timing::default()"
    validations:
      required: true
  - type: input
    id: store
    attributes:
      label: Store
      description: >-
        DynamoDB (with the Region, and whether it is a global table), the embedded engine, or an emulator with its version.
      placeholder: DynamoDB, eu-central-1, no global table
    validations:
      required: true
  - type: textarea
    id: expected
    attributes:
      label: What did you expect?
    validations:
      required: true
  - type: textarea
    id: happened
    attributes:
      label: What happened instead?
      description: With the steps or the code that show it, as short as possible.
    validations:
      required: true
  - type: textarea
    id: trace
    attributes:
      label: Trace events
      description: >-
        All events with a target that begins with `dynamo_elector`, at level `debug`, with times, from each process
        involved. With tracing-subscriber's `EnvFilter`: `RUST_LOG=dynamo_elector=debug`. Events contain the owner name,
        which includes the host name by default.
      render: text
    validations:
      required: true
