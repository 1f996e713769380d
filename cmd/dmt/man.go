package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// newManCmd returns the hidden command that generates man pages for release packages. Cobra's
// generator is not used, because it would link a Markdown parser into dmt.
func newManCmd() *cobra.Command {
	return &cobra.Command{
		Use:     "man DIR",
		Short:   "Write the man pages to a directory, created if missing",
		Example: "  dmt man man1",
		Args:    cli.ExactArgs("DIR"),
		Hidden:  true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return cli.Failure{Err: err}
			}
			return writeManPages(cmd.Root(), args[0])
		},
	}
}

// writeManPages writes the man pages of cmd and all its subcommands.
func writeManPages(cmd *cobra.Command, dir string) error {
	name := manPageName(cmd)
	page := fileops.Output{Path: filepath.Join(dir, name+".1"), Mode: 0o644, Kind: "a man page", IsKind: isManPage}
	if err := page.WriteBytes(renderManPage(cmd)); err != nil {
		return cli.Failure{Err: err}
	}
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() {
			if err := writeManPages(c, dir); err != nil {
				return err
			}
		}
	}
	return nil
}

func isManPage(head []byte) bool { return bytes.Contains(head, []byte(".TH ")) }

func manPageName(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") }

// renderManPage renders the help of a command in man(7) format.
func renderManPage(cmd *cobra.Command) []byte {
	var b bytes.Buffer
	section := func(title string) { fmt.Fprintf(&b, ".SH %s\n", title) }
	asIs := func(text string) { fmt.Fprintf(&b, ".nf\n%s\n.fi\n", escapeRoff(strings.Trim(text, "\n"))) }

	fmt.Fprintf(&b, ".TH %q 1 \"\" %q \"Distributed Median Tracker\"\n", strings.ToUpper(manPageName(cmd)), "dmt "+release.Current)
	section("NAME")
	fmt.Fprintf(&b, "%s \\- %s\n", escapeRoff(manPageName(cmd)), escapeRoff(cmd.Short))
	section("SYNOPSIS")
	fmt.Fprintf(&b, ".B %s\n", escapeRoff(cmd.UseLine()))
	if cmd.Long != "" {
		section("DESCRIPTION")
		asIs(cmd.Long)
	}
	if cmd.HasAvailableLocalFlags() {
		section("OPTIONS")
		asIs(cli.FlagHelp(cmd, 78))
	}
	if cmd.Example != "" {
		section("EXAMPLES")
		asIs(cmd.Example)
	}
	var also []string
	if cmd.HasParent() {
		also = append(also, manPageName(cmd.Parent())+"(1)")
	} else {
		section("NOTES")
		asIs(rootNotes)
	}
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() {
			also = append(also, manPageName(c)+"(1)")
		}
	}
	if len(also) > 0 {
		section("SEE ALSO")
		b.WriteString(escapeRoff(strings.Join(also, ", ")) + "\n")
	}
	return b.Bytes()
}

// escapeRoff escapes backslashes, characters that roff would replace with typographic ones, and
// control characters at the start of a line.
func escapeRoff(text string) string {
	lines := strings.Split(strings.NewReplacer(`\`, `\e`, "-", `\-`, "~", `\(ti`, "^", `\(ha`, "`", `\(ga`).Replace(text), "\n")
	for i, line := range lines {
		if strings.HasPrefix(line, ".") || strings.HasPrefix(line, "'") {
			lines[i] = `\&` + line
		}
	}
	return strings.Join(lines, "\n")
}
