name: Feature request
description: Propose a feature, or report a difference from upstream WuKongIM that affects you.
labels: [enhancement]
body:
  - type: textarea
    id: problem
    attributes:
      label: Problem
      description: Describe what you want to do and what prevents it. Check docs/roadmap.md first.
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: Proposal
      description: If upstream WuKongIM has this feature, name its version and the route or setting.
