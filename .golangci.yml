version: "2"

run:
  build-tags: [integration]

linters:
  default: none
  enable: [errcheck, govet, ineffassign, misspell, nolintlint, staticcheck, unconvert, unused]
  settings:
    misspell:
      locale: US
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
