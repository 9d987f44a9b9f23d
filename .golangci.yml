version: "2"

run:
  build-tags: [integration]

linters:
  default: none
  enable: [errcheck, forbidigo, govet, ineffassign, misspell, nolintlint, staticcheck, unconvert, unused, wsl_v5]
  settings:
    forbidigo:
      forbid:
        - pattern: ^os\.(Create|Open|OpenFile|ReadFile|Truncate|WriteFile)$
          msg: the store opens files with package vfs, so that root follows no link of the broker's user
    misspell:
      locale: US
      ignore-rules: [mosquitto]
    staticcheck:
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022] # the defaults, without refactoring hints
    wsl_v5:
      # A block ends a paragraph. A loop or a switch also starts one, together with the statements that prepare it.
      # Elsewhere the author decides.
      default: none
      enable: [after-block, after-defer, branch, cuddle-group, err, for, label, leading-whitespace, range, return,
        select, switch, trailing-whitespace, type-switch]
      allow-whole-block: true
      branch-max-lines: 4
      cuddle-max-statements: 9999
  exclusions:
    presets: [std-error-handling]
    rules:
      - path: _test\.go$|^scripts/|test/
        linters: [errcheck, forbidigo]
      - path-except: ^boltstore/
        linters: [forbidigo]

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
