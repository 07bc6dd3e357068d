version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: monthly
    groups:
      crates:
        patterns: ["*"]
    ignore:
      # See deny.toml.
      - dependency-name: blocking
        versions: ["=1.7.0"]
      # See Cargo.toml.
      - dependency-name: idna_adapter
        versions: [">=1.2"]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
