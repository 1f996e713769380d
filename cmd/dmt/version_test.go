package main

import (
	"os"
	"regexp"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

func TestRelease_MatchesTheDocuments(t *testing.T) {
	for path, pattern := range map[string]string{
		"CHANGELOG.md":                               `(?m)^## (\d\S*)`,
		"docs/install.md":                            `dmt_([\d.]+)_amd64`,
		"docs/single-server.md":                      `dmt_([\d.]+)_amd64`,
		"docs/kubernetes/kustomization.yaml":         `newTag: (\S+)`,
		"docs/kubernetes/gateway/kustomization.yaml": `newTag: (\S+)`,
	} {
		text, err := os.ReadFile("../../" + path)
		if err != nil {
			t.Fatal(err)
		}
		if match := regexp.MustCompile(pattern).FindStringSubmatch(string(text)); match == nil || match[1] != release.Current {
			t.Errorf("%s has %q, want version %s", path, match, release.Current)
		}
	}
}
