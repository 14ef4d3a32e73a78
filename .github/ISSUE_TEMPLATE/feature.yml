name: Feature request
description: Shoal lacks something that you need.
labels: [enhancement]
body:
  - type: textarea
    attributes:
      label: What are you trying to do?
      description: Describe the problem, and how you work around it today.
    validations: { required: true }
  - type: textarea
    attributes:
      label: What would help?
