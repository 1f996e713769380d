package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// Every duration flag of every command accepts days and weeks.
func TestFlags_DurationsAcceptDays(t *testing.T) {
	seen := 0
	var walk func(cmd *cobra.Command)
	walk = func(cmd *cobra.Command) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() != "duration" {
				return
			}
			seen++
			if err := f.Value.Set("1w2d3h"); err != nil || f.Value.String() != "9d3h" {
				t.Errorf("%s --%s 1w2d3h: %v, %v", cmd.CommandPath(), f.Name, f.Value, err)
			}
			if err := f.Value.Set("soon"); err == nil {
				t.Errorf("%s takes --%s soon", cmd.CommandPath(), f.Name)
			}
		})
		for _, c := range cmd.Commands() {
			walk(c)
		}
	}
	walk(newRootCmd(cli.Streams{}, subcommands))
	if seen == 0 {
		t.Error("no command has a flag with a duration")
	}
}

// Every command that takes a time has --tz, and declares the time through cli.Times.
func TestFlags_TimesHaveZone(t *testing.T) {
	timeName := regexp.MustCompile(`(^|-)(from|to|at|since|until|before|after|expires)$`)
	seen := 0

	var walk func(cmd *cobra.Command)
	walk = func(cmd *cobra.Command) {
		takesTime := strings.Contains(cmd.Use, "TIME")
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			placeholder, _ := pflag.UnquoteUsage(f)
			if placeholder != "time" && (placeholder != "string" || !timeName.MatchString(f.Name)) {
				return
			}

			takesTime = true
			if f.Value.Type() != "time" && cmd.Name() != "load" { // its times are local, like those of its files
				t.Errorf("%s --%s is not declared with TimeVar", cmd.CommandPath(), f.Name)
			}
		})

		if takesTime {
			seen++
			if cmd.Flags().Lookup("tz") == nil {
				t.Errorf("%s takes a time, but has no --tz", cmd.CommandPath())
			}
		}
		for _, c := range cmd.Commands() {
			walk(c)
		}
	}
	walk(newRootCmd(cli.Streams{}, subcommands))

	if seen < 19 {
		t.Errorf("%d commands take a time, want at least 19", seen)
	}
}

func TestFlags_HelpListsEachOnce(t *testing.T) {
	flagLine := regexp.MustCompile(`(?m)^  (?:-\w,|   ) --(\S+)`)
	commands := []*cobra.Command{newRootCmd(cli.Streams{}, subcommands)}
	for i := 0; i < len(commands); i++ {
		cmd := commands[i]
		commands = append(commands, cmd.Commands()...)

		var got, want []string
		for _, match := range flagLine.FindAllStringSubmatch(cmd.UsageString(), -1) {
			got = append(got, match[1])
		}
		slices.Sort(got)

		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden {
				want = append(want, f.Name)
			}
		})
		if !slices.Equal(got, want) {
			t.Errorf("the help of %s lists %v, want %v", cmd.CommandPath(), got, want)
		}
	}
}

// A command must not depend on the construction of another, which a command line skips.
func TestSubcommands_HaveTheSameHelpAlone(t *testing.T) {
	for _, sub := range subcommands {
		args := []string{sub.name, "--help"}
		help := func(include []subcommand) string {
			var out strings.Builder
			root := newRootCmd(cli.Streams{Out: &out, Err: &out}, include)
			root.SetArgs(args)
			if cmd, err := root.ExecuteC(); err != nil || cmd.Name() != sub.name {
				t.Errorf("%v runs %s with the error %v, want %s and none", args, cmd.Name(), err, sub.name)
			}
			return out.String()
		}

		if got, want := help(subcommandsFor(args)), help(subcommands); got != want {
			t.Errorf("%v prints\n%s\nwant\n%s", args, got, want)
		}
	}
}
