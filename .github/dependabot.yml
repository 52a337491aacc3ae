# check-jsonschema checks this file, but Dependabot has not yet read it.
# The ranges of the users' drivers and frameworks are promises, so routine updates must not narrow them.
# The image is left out: its base follows its tag, and a newer Python needs wheels of rocksdict first.
version: 2
updates:
  - package-ecosystem: github-actions
    directories: [/]
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]

  # A limit of 0 leaves only the security updates. `make constraints` makes the routine ones.
  - package-ecosystem: pip
    directories: [/]
    schedule:
      interval: monthly
    open-pull-requests-limit: 0

  - package-ecosystem: npm
    directories: [/clients/node]
    schedule:
      interval: monthly
    versioning-strategy: increase-if-necessary
    groups:
      npm:
        patterns: ["*"]
        update-types: [minor, patch]
    ignore:
      # These test the older lines that users may have.
      - dependency-name: "*prisma*"
        update-types: ["version-update:semver-major"]
      - dependency-name: kysely-0.27
      - dependency-name: postgres-3

  # The core's jar contains gRPC, Netty and protobuf, so its users cannot update them.
  - package-ecosystem: maven
    directories: [/clients/java]
    schedule:
      interval: monthly
    groups:
      maven:
        patterns: ["*"]
    ignore:
      # The library is compiled against the oldest supported line of what the application supplies.
      - dependency-name: "org.springframework*"
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      - dependency-name: "org.hibernate.orm:*"
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      - dependency-name: "org.mybatis:*"
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      - dependency-name: "jakarta.persistence:*"
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      - dependency-name: "tools.jackson.core:*"
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      - dependency-name: "io.opentelemetry:*"
        update-types: ["version-update:semver-major", "version-update:semver-minor"]

  - package-ecosystem: gomod
    directories: [/clients/go, /clients/go/integration, /clients/go/tools, /examples/go]
    schedule:
      interval: monthly
    groups:
      go:
        patterns: ["*"]
