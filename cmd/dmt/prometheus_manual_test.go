package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestDocs_FirstPrometheusConfigHasOnlyTheURL(t *testing.T) {
	config := findIn(t, readDoc(t, "prometheus.md"), "```yaml\n([^`]*)```")
	findIn(t, config, `^remote_write:\n  - url: (\S+)\n$`)
}

// Either setting alone makes Prometheus drop the series that existing alerts read.
func TestDocs_PrometheusKeepsClassicSeries(t *testing.T) {
	pages, err := filepath.Glob("../../docs/*.md")
	check(t, err)

	dropsSeries := regexp.MustCompile(`scrape_native_histograms: true|convert_classic_histograms_to_nhcb: true`)
	for _, page := range append(pages, "../../README.md") {
		text, err := os.ReadFile(page)
		check(t, err)

		for paragraph := range strings.SplitSeq(string(text), "\n\n") {
			if dropsSeries.MatchString(paragraph) && !strings.Contains(paragraph, "always_scrape_classic_histograms: true") {
				t.Errorf("%s has this without always_scrape_classic_histograms:\n%s", page, paragraph)
			}
		}
	}
}
