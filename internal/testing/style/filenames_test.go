package style

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestStorageFiles_BeginWithTheirPart(t *testing.T) {
	const dir = "../../../storage"
	design, err := os.ReadFile(filepath.Join(dir, "DESIGN.md"))
	if err != nil {
		t.Fatal(err)
	}

	_, table, _ := strings.Cut(string(design), "\n## Files\n")
	var parts []string
	for _, row := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\|").FindAllStringSubmatch(table, -1) {
		parts = append(parts, row[1])
	}

	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d files in %s: %v", len(files), dir, err)
	}
	for _, path := range files {
		name := filepath.Base(path)
		prefix, _, _ := strings.Cut(strings.TrimSuffix(name, ".go"), "_")
		if !slices.Contains(parts, prefix) {
			t.Errorf("storage/%s begins with %q, want one of the parts in DESIGN.md: %v", name, prefix, parts)
		}
	}
}
