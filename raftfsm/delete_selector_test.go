package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// removalScript runs commands on a cluster. A command is a verb, a metric or selector, and nodes. The words "early" and
// "late" among the nodes select an hour.
type removalScript struct {
	t   *testing.T
	c   *testCluster
	seq uint64
}

func (s *removalScript) run(ctx context.Context, command string) (Deleted, error) {
	words := strings.Fields(command)
	d := Delete{Metric: window.Metric(words[1]), Align: window.Strict, AllowCoarsening: true}
	hour := testStart / 3600 * 3600
	for _, word := range words[2:] {
		switch word {
		case "early":
			d.Span = window.Span{From: hour - 3600, To: hour}
		case "late":
			d.Span = window.Span{From: hour, To: hour + 3600}
		default:
			d.Nodes = append(d.Nodes, word)
		}
	}

	n := s.c.leader().running()
	switch words[0] {
	case "add":
		s.seq++
		b := testBatch(s.t, 1, s.seq, words[2], 1)
		b.Deltas[0].Metric = words[1]
		_, err := s.c.send(b)
		return Deleted{}, err
	case "delete":
		return n.Delete(ctx, d)
	default:
		return n.Quarantine(ctx, Quarantine{Delete: d, Release: words[0] == "release"})
	}
}

// play runs the commands of a text. After " = ", a command has its outcome: a number of values, "known" or "rejected".
func (s *removalScript) play(text string) {
	s.t.Helper()
	for line := range strings.SplitSeq(text, "; ") {
		command, want, hasOutcome := strings.Cut(line, " = ")
		done, err := s.run(s.t.Context(), command)

		got := fmt.Sprint(done.Values + done.Aside)
		switch in, _ := errors.AsType[*window.InputError](err); {
		case in != nil && in.Reason == window.ReasonFurtherLabels && hasOutcome:
			got = "rejected"
		case err != nil:
			s.t.Fatalf("%s: %v", command, err)
		case done.Known:
			got = "known"
		}
		if hasOutcome && got != want {
			s.t.Errorf("%s = %s, want %s", command, got, want)
		}
	}
}

// expectActive compares the selectors and nodes of the active rules. A partial release begins with "-".
func (s *removalScript) expectActive(want string) {
	s.t.Helper()
	var active []string
	rules, _ := s.c.leader().running().db.Rulings()
	for _, r := range rules {
		text := strings.Join(append([]string{match.FromStored(r.Metric)}, r.Nodes...), " ")
		if r.Release {
			text = "-" + text
		}
		if r.Ended == 0 {
			active = append(active, text)
		}
	}
	if got := strings.Join(active, "; "); got != want {
		s.t.Errorf("the active rules are %q, want %q", got, want)
	}
}

// Each case has commands, and the rules that are active after them.
func TestRemoval_WithABareSelector(t *testing.T) {
	f := func(name, commands, active string) {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
				s := &removalScript{t: t, c: c}
				s.play(commands)
				s.expectActive(active)
			})
		})
	}

	const resource = `add m{__res_job="a"} n1; `
	for _, verb := range []string{"delete", "release"} {
		f(verb+" by the stored spelling", resource+`quarantine m{job="a"}; `+verb+` m{__res_job="a"} = 1`, "")
		f(verb+" by the short spelling", resource+`quarantine m{__res_job="a"}; `+verb+` m{job="a"} = 1`, "")
		f(verb+" without the resource label", resource+`quarantine m{job="a"}; `+verb+` m = 1`, "")
	}
	f("delete beside a further label", `add m n1; quarantine m n1; quarantine m{v="2",*} n2; delete m = 1`, `m{v="2",*} n2`)
	f("delete with only", `add m n1; quarantine m n1; delete m{only} = 1`, `m{*} n1`)
	f("delete inside a wider one", `add m{a="1"} n1; quarantine m{*} n1; delete m{a="1"} = 1`, `m{*} n1`)

	const further = `add m n1; add m{v="2"} n2; quarantine m{v="2"} n2; `
	const hidesLater = `add m n1; quarantine m n1; add m{v="2"} n1; `
	f("later label sets", hidesLater+`release m = 2; release m = known`, "")
	f("partial", `add m n1; quarantine m; release m n1 = 1`, `m{*}; -m{*} n1`)
	f("partial, of only", `add m n1; quarantine m{only}; release m n1 = 1`, `m{only}; -m{only} n1`)
	f("partial, of a wider one", `add m{a="1"} n1; quarantine m{*}; release m{a="1"} = 1`, `m{*}; -m{a="1",only}`)
	f("repeated", hidesLater+`add m{v="2"} n2; quarantine m{v="2"} n2; release m = 2; release m = known`, `m{v="2",*} n2`)
	f("of another window", `add m n1; quarantine m early; add m{v="2"} n1; quarantine m{v="2"} late; release m = 0`, `m{v="2",*}`)
	f("of given nodes", `add m n1; quarantine m n1 n3; add m{v="2"} n2; quarantine m{v="2"} n2; release m n1 n2 = rejected; release m n1 = 1`,
		`m{*} n1 n3; m{v="2",*} n2; -m{*} n1`)
	f("of a given window", `add m n1; quarantine m n1; add m{v="2"} n1; quarantine m{v="2"}; release m n1 early = rejected`, `m{*} n1; m{v="2",*}`)
	f("around a further label", `add m n1; quarantine m n1; add m{v="2"} n1; quarantine m{v="2"}; release m n1 = 2`, `m{v="2",*}; -m{*} n1`)
	f("of all nodes", `quarantine m early; quarantine m n1 late; add m{v="2"} n2; quarantine m{v="2"} n2 late; release m = rejected; `+
		`release m early; release m`, `m{v="2",*} n2`)
	f("of more nodes", `add m n1; quarantine m n1; add m{v="2"} n2; quarantine m{v="2"} n2; release m n1 n2 = rejected`, `m{*} n1; m{v="2",*} n2`)
	f("partial, inside a wider one", `quarantine m{a="1"} n1 n3; quarantine m{*} n1; add m{a="1",v="2"} n1; release m{a="1"} n1 = 1`,
		`m{a="1",*} n1 n3; m{*} n1; -m{a="1",*} n1`)
	f("beside a wider one", `quarantine m{a="1"} n1; quarantine m n2; add m{a="1",v="2"} n1; add m{a="1"} n2; release m{a="1"} = 2`,
		`m{*} n2; -m{a="1",*} n1 n2`)
	f("after only", `add m{v="2"} n3; quarantine m{v="2"} n2; quarantine m{*} n1; release m{only}; release m = 0`, `m{v="2",*} n2`)
	f("own text with only", further+`quarantine m{only} n1; release m = 1`, `m{v="2",*} n2`)
	f("own text with only, beside hidden labels", resource+`quarantine m{job="a"} n1; add m{__res_job="a",v="2"} n1; quarantine m{only} n2; release m = 1`,
		`m{job="a",*} n1; -m{only}`)
	f("no own text", further+`release m = rejected`, `m{v="2",*} n2`)
	f("own text of another node", further+`quarantine m{only} n1; release m n2 = rejected`, `m{v="2",*} n2; m{only} n1`)

	// The quarantine matches the label set of the release, although its own label set has v as an ordinary label.
	f("label of both kinds", `add m{v="2"} n1; add m{__res_v="2",a="1"} n1; quarantine m{v="2",*}; release m{a="1",only} = 1`,
		`m{v="2",*}; -m{a="1",only}`)
}

// Members of the previous release apply the same entries.
func TestRemoval_TakesOneLabelSetBelowFormat11(t *testing.T) {
	inBubble(t, 1, writesFormats(10, 10), func(t *testing.T, c *testCluster) {
		s := &removalScript{t: t, c: c}
		s.play(`add m n1; quarantine m n1; quarantine m{*} n2; release m n2`)
		s.expectActive(`m{only} n1; m{*} n2; -m{only} n2`)

		s.play(`add m{v="2"} n2; release m n2 = rejected; release m n1 = 1; delete m{v="2"}; delete m = 1`)
		s.expectActive(`m{*} n2; -m{only} n2`)

		s.play(`release m{*}; add m{v="2"} n1; quarantine m{v="2",*}; release m{only}`)
		s.expectActive(`m{v="2",*}; -m{only}`)
	})
}

func TestDelete_SparesALabelSetThatArrivesAfterItsCheck(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		s := &removalScript{t: t, c: c}
		c.leader().running().BeforeDelete(func(ctx context.Context, _ *storage.Deletion) error {
			_, err := s.run(ctx, `add m{v="2"} n2`)
			return err
		})

		s.play(`add m n1; quarantine m n1; delete m = 1; quarantine m{v="2"} = 1`)
		s.expectActive(`m{v="2",*}`)
	})
}

// The first attempt ends the quarantine, so the second one is logged with another selector and other nodes.
func TestRelease_RetryReportsAnAttemptWithAnotherEntry(t *testing.T) {
	for _, id := range []commandid.ID{7, commandid.None} {
		t.Run(fmt.Sprint(id), func(t *testing.T) {
			inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
				s := &removalScript{t: t, c: c}
				s.play(`add m n1; quarantine m n1 late; add m{v="2"} n2; quarantine m{v="2"} n2`)

				ctx, began := commandid.NewContext(t.Context(), id), time.Now()
				if _, err := s.run(ctx, "release m"); err != nil {
					t.Fatal(err)
				}
				got, err := s.run(Repeated(ctx, time.Since(began)), "release m")
				if isCounted := id != commandid.None; err != nil || got.Known || got.Uncounted == isCounted || isCounted && got.Values != 1 {
					t.Errorf("retry with the ID %d = %+v, %v, want 1 value, or no count without an ID", id, got, err)
				}
			})
		})
	}
}

func TestDelete_IsRejectedIfItCannotBeRecorded(t *testing.T) {
	var labels []string
	for i := range window.MaxLabels {
		labels = append(labels, fmt.Sprintf(`l%02d="v"`, i))
	}
	for i := range window.MaxResourceLabels {
		labels = append(labels, fmt.Sprintf(`__res_r%02d="v"`, i))
	}
	d := Delete{Metric: window.Metric("m{" + strings.Join(labels, ",") + ",only}")}

	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.leader().running()
		for _, run := range []func(context.Context, Delete) (Deleted, error){n.PlanDelete, n.Delete} {
			if _, err := run(t.Context(), d); err == nil || !strings.Contains(err.Error(), "to be recorded") {
				t.Errorf("the error is %v, want one about the record", err)
			}
		}
	})
}

// The release takes the window of its quarantine, which now splits a bucket, or begins before the retention.
func TestRelease_EndsAQuarantineWhoseWindowHasAged(t *testing.T) {
	for _, age := range []time.Duration{110 * time.Minute, 130 * time.Minute} {
		t.Run(age.String(), func(t *testing.T) {
			testenv.Long(t)
			tiers := func(o *Options) { o.Tiers = window.Tiers{{Width: 10, KeepNode: 3600}, {Width: 60, KeepNode: 7200}} }
			inBubble(t, 1, tiers, func(t *testing.T, c *testCluster) {
				n := c.leader().running()
				from := window.Minute.Floor(n.Now().Unix()) + 10
				d := Delete{Metric: "m", Nodes: []string{"n1"}, Span: window.Span{From: from, To: window.MaxTime}}
				if _, err := n.Quarantine(t.Context(), Quarantine{Delete: d}); err != nil {
					t.Fatal(err)
				}

				s := &removalScript{t: t, c: c}
				s.play(`quarantine m{v="2"} n2`)
				time.Sleep(age)

				b := testBatch(t, 2, 1, "n2", 1)
				b.Deltas[0].Metric, b.Deltas[0].Start = `m{v="2"}`, window.Minute.Floor(n.Now().Unix())
				c.ingest(b)

				s.play("release m")
				s.expectActive(`m{v="2",*} n2`)
			})
		})
	}
}
