package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	fencedBlock   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	relativeLink  = regexp.MustCompile(`\]\(([^)#: ]*)(?:#([^)]*))?\)`)
	heading       = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnAnchor = regexp.MustCompile(`[^\pL\pN_ -]`)
)

// readProse returns a Markdown file without its fenced blocks.
func readProse(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return fencedBlock.ReplaceAllString(string(text), "")
}

// anchorsOf returns the anchors that GitHub derives from the headings of a Markdown file.
func anchorsOf(t *testing.T, path string) (anchors []string) {
	t.Helper()
	for _, match := range heading.FindAllStringSubmatch(readProse(t, path), -1) {
		anchors = append(anchors, strings.ReplaceAll(notInAnAnchor.ReplaceAllString(strings.ToLower(match[1]), ""), " ", "-"))
	}
	return anchors
}

// TestDocs_LinksResolve checks that the file and heading of every relative link exist, in all Markdown
// files of the repository.
func TestDocs_LinksResolve(t *testing.T) {
	links := 0
	err := filepath.WalkDir("../..", func(page string, d fs.DirEntry, err error) error {
		if err == nil && (d.Name() == ".git" || d.Name() == ".ci") && d.IsDir() {
			return fs.SkipDir
		}
		if err != nil || filepath.Ext(page) != ".md" {
			return err
		}
		for _, match := range relativeLink.FindAllStringSubmatch(readProse(t, page), -1) {
			links++
			target, anchor := page, match[2]
			if match[1] != "" {
				target = filepath.Join(filepath.Dir(page), match[1])
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: broken link: %v", page, err)
			} else if anchor != "" && !slices.Contains(anchorsOf(t, target), anchor) {
				t.Errorf("%s: broken link: %s has no heading #%s", page, target, anchor)
			}
		}
		return nil
	})
	if err != nil || links == 0 {
		t.Fatalf("found %d links: %v", links, err)
	}
}
