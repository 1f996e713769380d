version: "2"

run:
  build-tags: [stack]

linters:
  default: none
  enable:
    - bodyclose
    - copyloopvar
    - errcheck
    - errorlint
    - govet
    - ineffassign
    - misspell
    - nolintlint
    - revive
    - staticcheck
    - unconvert
    - unused
    - usestdlibvars
  settings:
    errcheck:
      # An error may be ignored only with "_ =" and a comment that gives the reason.
      exclude-functions:
        - fmt.Fprint(*strings.Builder)
        - fmt.Fprintf(*strings.Builder)
        - fmt.Fprintln(*strings.Builder)
        # These record the loss themselves; only callers that return an error use the result.
        - (*github.com/distributed-median-tracker/dmt/client.Handle).unlockAndRejectValues
        - (*github.com/distributed-median-tracker/dmt/client.Handle).unlockAndRejectValuesWithError
    govet:
      enable:
        - nilness
        - unusedwrite
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: exported
        - name: package-comments
        - name: receiver-naming
        - name: context-as-argument
        - name: error-naming
        - name: error-strings
        - name: unexported-return
        - name: unreachable-code
        - name: redefines-builtin-id
    staticcheck:
      checks: ["all", "-ST1000", "-QF1001", "-QF1008"]
  exclusions:
    generated: strict
    rules:
      # Tests may ignore the error of Close, and may compare errors that are
      # known not to be wrapped.
      - path: _test\.go
        linters: [errcheck, bodyclose, errorlint]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

formatters:
  enable:
    - gofmt
  exclusions:
    generated: strict
