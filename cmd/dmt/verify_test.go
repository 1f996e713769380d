package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// scriptDamage implements "damage FILE VALUE...". It flips a bit in every copy in FILE of the
// sketch of these values.
func scriptDamage(ts *testscript.TestScript, _ bool, args []string) {
	s := sketch.New(7)
	for _, text := range args[1:] {
		v, err := strconv.ParseInt(text, 10, 64)
		ts.Check(err)
		s.AddInt(v)
	}
	encoded, err := s.MarshalBinary()
	ts.Check(err)
	stored, err := sketch.AppendCompact(nil, encoded)
	ts.Check(err)
	file := ts.MkAbs(args[0])
	b, err := os.ReadFile(file)
	ts.Check(err)
	found := 0
	for at := bytes.Index(b, stored); at >= 0; at = bytes.Index(b, stored) {
		b[at+len(stored)/2] ^= 1
		found++
	}
	if found == 0 {
		ts.Fatalf("%s does not hold the sketch of %v", file, args[1:])
	}
	ts.Check(os.WriteFile(file, b, 0o600))
}

// scriptAlarm implements "alarm NAME". It waits until "dmt status" has exactly this alarm, or no
// alarm if NAME is "none".
func scriptAlarm(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 1 {
		ts.Fatalf("usage: alarm NAME")
	}
	ts.Check(await("alarm "+args[0], func() error {
		c, err := client.New(strings.Split(ts.Getenv("DMT_ADDR"), ","), client.Options{})
		if err != nil {
			return err
		}
		defer c.Close(context.Background())
		st, err := c.Status(context.Background())
		if err != nil {
			return err
		}
		if got := cmp.Or(strings.Join(st.Alarms, " "), "none"); got != args[0] {
			return fmt.Errorf("alarms: %s", got)
		}
		return nil
	}))
}
