package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// TestDocs_ListEverySetting compares the tables of docs/settings.md with the flags.
func TestDocs_ListEverySetting(t *testing.T) {
	text, err := os.ReadFile("../../docs/settings.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"serve", "gateway", "agent"} {
		_, table, ok := strings.Cut(string(text), "\n## dmt "+command+"\n")
		if !ok {
			t.Errorf("docs/settings.md has no section for dmt %s", command)
		}
		table, _, _ = strings.Cut(table, "\n## ")
		cmd, _, err := newRootCmd(cli.Streams{}).Find([]string{command})
		if err != nil {
			t.Fatal(err)
		}
		var want strings.Builder
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Name == "config" || f.Name == "print-config" {
				return
			}
			_, usage := pflag.UnquoteUsage(f)
			value := strings.Trim(f.DefValue, "[]")
			if value != "" {
				value = "`" + value + "`"
			}
			variable := "DMT_" + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
			fmt.Fprintf(&want, "| `%s` | `%s` | %s | %s |\n", f.Name, variable, value, strings.ReplaceAll(usage, "|", `\|`))
		})
		if !strings.Contains(table, want.String()) {
			t.Errorf("docs/settings.md: the table of dmt %s is not this:\n%s", command, &want)
		}
	}
}
