package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/loopback"
	"github.com/distributed-median-tracker/dmt/window"
)

// scriptListening implements "listening FILE NAME...": waits until an agent
// that runs in the background has written to FILE where it listens, and sets
// the variables to the places.
func scriptListening(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) < 2 {
		ts.Fatalf("usage: listening FILE NAME...")
	}
	ts.Check(await(args[0]+" to say where", func() error {
		text, err := os.ReadFile(ts.MkAbs(args[0]))
		if err != nil {
			return err
		}
		said := strings.Split(string(text), "\n")
		if len(said) < 3 || said[0] != "ready" {
			return fmt.Errorf("it says %q", text)
		}
		places := strings.Split(said[1], ",")
		if len(places) != len(args)-1 {
			return fmt.Errorf("it listens at %q", places)
		}
		for i, place := range places {
			ts.Setenv(args[1+i], place)
		}
		return nil
	}))
}

// scriptSend implements "send NETWORK PLACE FILE": each paragraph of FILE is one
// datagram.
func scriptSend(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 3 {
		ts.Fatalf("usage: send NETWORK PLACE FILE")
	}
	place := args[1]
	if args[0] == "unixgram" {
		place = ts.MkAbs(place)
	}
	conn, err := net.Dial(args[0], place)
	ts.Check(err)
	for packet := range strings.SplitSeq(ts.ReadFile(args[2]), "\n\n") {
		_, err := conn.Write([]byte(packet))
		ts.Check(err)
	}
	ts.Check(conn.Close())
}

// agentSummary is a part of what an agent writes at its end.
type agentSummary struct {
	Acked     uint64 `json:"acked,string"`
	Recovered uint64 `json:"recovered,string"`
	Spooled   uint64 `json:"spooled,string"`
	Unsent    uint64 `json:"unsent,string"`
}

// TestAgent_SpoolOutlivesTheCluster stops an agent while there is no cluster,
// and starts another one on its spool when there is.
func TestAgent_SpoolOutlivesTheCluster(t *testing.T) {
	t.Parallel()
	dead, err := loopback.FreeAddrs(1)
	if err != nil {
		t.Fatal(err)
	}
	spool := t.TempDir()
	agent := func(addrs, in, timeout string) (int, agentSummary, string) {
		t.Helper()
		var out bytes.Buffer
		stderr := &lineBuffer{}
		code := run(t.Context(), []string{"agent", "--addr", addrs, "--node", "n", "--metric", "m", "--spool", spool,
			"--timeout", timeout, "--json"}, cli.Streams{In: strings.NewReader(in), Out: &out, Err: stderr})
		var r agentSummary
		if err := json.Unmarshal(out.Bytes(), &r); err != nil {
			t.Fatalf("exit code %d, %q: %v; %s", code, &out, err, stderr)
		}
		return code, r, stderr.String()
	}
	code, r, said := agent(dead[0], "1\n2\n3\n", "300ms")
	if code != cli.ExitOK || r.Spooled != 3 || r.Unsent != 0 || !strings.Contains(said, "3 of them kept in the spool") {
		t.Fatalf("without a cluster: exit code %d, %+v, %s", code, r, said)
	}
	addrs := strings.Join(localCluster(t, "--members", "1"), ",")
	code, r, said = agent(addrs, "4\n", patience.String())
	if code != cli.ExitOK || r.Recovered != 3 || r.Acked != 4 {
		t.Fatalf("with a cluster: exit code %d, %+v, %s", code, r, said)
	}
	c, err := client.New([]string{addrs}, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())
	ans, err := c.Query(t.Context(), window.Query{Metric: "m"})
	if err != nil || ans.Count() != 4 {
		t.Errorf("the cluster counts %d values, want 4; %v", ans.Count(), err)
	}
}
