name: Bug report
description: Report incorrect behavior. For a security vulnerability, follow SECURITY.md instead.
labels: [bug]
body:
  - type: textarea
    id: behavior
    attributes:
      label: Actual and expected behavior
      description: Check docs/known-issues.md first.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: For a simulator failure, give the commit and the command with its seed.
    validations:
      required: true
  - type: input
    id: environment
    attributes:
      label: Environment
      description: The output of `wukongim --version`, the commit, the number of nodes, and the SDK with its version.
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: Logs and configuration
      description: Remove tokens, secrets and message contents.
      render: text
