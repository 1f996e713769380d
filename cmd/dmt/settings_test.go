package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestDocs_SettingsMatchTheCommands checks that each command accepts its examples in docs/settings.md, and that its
// help lists every setting, as the page says.
func TestDocs_SettingsMatchTheCommands(t *testing.T) {
	t.Parallel()
	page := readDoc(t, "settings.md")
	example := regexp.MustCompile("(?s)```ini\n(.*?)```")

	output := func(args ...string) string {
		t.Helper()
		out, err := exec.Command("dmt", args...).CombinedOutput()
		if err != nil {
			t.Fatalf("dmt %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}

	for _, command := range []string{"serve", "gateway", "agent"} {
		section := findIn(t, page, `(?s)\n## dmt `+command+`\n(.*?)(?:\n## |$)`)
		var config []byte
		for _, match := range example.FindAllStringSubmatch(section, -1) {
			config = append(config, match[1]...)
		}
		if len(config) == 0 {
			t.Fatalf("docs/settings.md has no example for dmt %s", command)
		}

		path := filepath.Join(t.TempDir(), command+".conf")
		if err := os.WriteFile(path, config, 0o600); err != nil {
			t.Fatal(err)
		}

		help := output(command, "--help")
		for line := range strings.Lines(output(command, "--config", path, "--print-config")) {
			name, _, _ := strings.Cut(line, " ")
			if !strings.Contains(help, " --"+name+" ") {
				t.Errorf("dmt %s --help does not list --%s", command, name)
			}
		}
	}
}
