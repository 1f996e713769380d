package style

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// No flag, variable or option may make a real member skip its syncs, or mistake its system.
func TestSwitches_AreSetOnlyByTests(t *testing.T) {
	const root = "../../.."
	setsSwitch := regexp.MustCompile(`(?m)(^\s*|\.)(SkipsSyncs|PinsOpenFiles)(, [\w.]+)* = |&(fileops\.)?(SkipsSyncs|PinsOpenFiles)|testenv\.(SkipSyncs|PinOpenFiles)\(`)

	settersInTestenv := 0
	for _, file := range testenv.GoFiles(t, root) {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		source, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			t.Fatal(err)
		}

		switch match := setsSwitch.Find(source); {
		case match == nil:
		case strings.HasPrefix(file, "internal/testing/testenv/"):
			settersInTestenv++
		default:
			t.Errorf("%s has %q, which only tests may do", file, match)
		}
	}
	if settersInTestenv != 2 {
		t.Errorf("%d files of testenv set a switch, want 2: update the pattern", settersInTestenv)
	}
}
