version: "2"

run:
  build-tags: [integration]

linters:
  default: none
  enable: [errcheck, govet, ineffassign, misspell, nolintlint, staticcheck, unconvert, unused]
  settings:
    misspell:
      locale: US
      ignore-rules: [mosquitto]
    staticcheck:
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022] # the defaults, without refactoring hints
  exclusions:
    presets: [std-error-handling]
    rules:
      - path: _test\.go$|^scripts/|test/
        linters: [errcheck]

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
