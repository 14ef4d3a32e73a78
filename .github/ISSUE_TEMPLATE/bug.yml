name: Bug report
description: Shoal does not do what its documentation says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Report vulnerabilities privately, as .github/SECURITY.md describes. Remove secrets and tokens from all that you paste.
  - type: textarea
    attributes:
      label: What happened, and what did you expect?
    validations: { required: true }
  - type: textarea
    attributes:
      label: How can it be reproduced?
      description: Give commands or code, if possible for `shoal dev`. For the simulator, give the command with its seed.
  - type: input
    attributes:
      label: Version
      description: The output of `shoal --version`, and the commit if you built it from a clone.
    validations: { required: true }
  - type: textarea
    attributes:
      label: Environment
      description: The operating system, the client or browser, the number of nodes, and the settings of the keyspace.
  - type: textarea
    attributes:
      label: Logs
      description: The logs of the nodes, and the output of `shoal cluster status`.
      render: text
