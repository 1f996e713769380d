package raftfsm

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Commands and quarantines are written as a selector and then its nodes. Quarantines and results have the stored form.
func TestChooseReading_IsRightForLaterLabelSetsAndOtherQuarantines(t *testing.T) {
	parse := func(text string) storage.Deletion {
		words := strings.Fields(text)
		return storage.Deletion{Metric: words[0], Nodes: words[1:], Span: window.All()}
	}
	f := func(kind removalKind, command, want string, quarantines ...string) {
		t.Helper()
		var rules []storage.Ruling
		for _, text := range quarantines {
			rules = append(rules, storage.Ruling{Quarantine: storage.Quarantine{Deletion: parse(text)}})
		}

		d := parse(command)
		sel, _ := window.ParseSelector(d.Metric)
		d.Metric = match.Stored(sel)
		s := removalSelector{kind: kind, written: sel}
		err := s.chooseReading(&d, rules, []string{"__res_job", "a"})

		got := strings.Join(append([]string{d.Metric}, d.Nodes...), " ")
		switch {
		case s.further != "":
			got = "rejected"
		case s.isOwn:
			got += " unchecked"
		}
		if err != nil || got != want {
			t.Errorf("%s is %s as %s beside %q, %v; want %s", command, kind, got, quarantines, err, want)
		}
	}
	f(removeValues, "x", "x")
	f(removeValues, "x n1", "x n1", "x{*}")
	f(removeValues, "x", "x", "x", `x{v="2",*}`)
	f(removeValues, `x{a="1"}`, `x{a="1"}`, "x{*}", `x{a="2",*}`)
	f(removeValues, "x", "x{*}", "x{*} n1")
	f(removeValues, "x", "x{*}", `x{job="shop",*}`, `x{__res_unit="s",*}`)
	f(removeValues, `x{a="1"}`, `x{a="1",*}`, `x{a="1",*}`, "x{*}", "x", `x{a="2",v="2",*}`)
	f(removeValues, "x", "rejected", "x{*} n1", `x{v="2",*} n2`)

	f(releaseValues, "x", "x{*}")
	f(releaseValues, `x{a="1"}`, `x{a="1",*}`, "x{*}", `x{v="2"}`)
	f(releaseValues, "x", "rejected", `x{v="2"}`)
	f(releaseValues, `x{a="1"}`, "rejected", `x{v!="2"}`)
	f(releaseValues, "x", "x unchecked", "x", `x{v="2",*}`)
	f(releaseValues, "x", "x{*} unchecked", "x n1", "x{*} n2")
	f(releaseValues, "x", "x{*} n1 n2 unchecked", "x n1", "x{*} n2", `x{v="2",*} n3`)
	f(releaseValues, "x", "x{*} unchecked", "x", "x{*} n2", `x{v="2",*} n3`)
	f(releaseValues, "x n*", "x{*} n* unchecked", "x{*} n2 m1", `x{v="2",*} n3`)
}

func quarantineTestMetric(t *testing.T, c *testCluster) *Node {
	t.Helper()
	c.ingest(testBatch(t, 1, 1, "n", 5))
	n := c.leader().running()
	if _, err := n.Quarantine(t.Context(), Quarantine{Delete: Delete{Metric: "m", Nodes: []string{"bad"}}}); err != nil {
		t.Fatal(err)
	}
	return n
}

// The first attempt has ended the quarantine, so a new command would have the other reading.
func TestDelete_RetryReportsTheAttemptThatEndedAQuarantine(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := quarantineTestMetric(t, c)
		began := time.Now()
		if _, err := n.Delete(t.Context(), Delete{Metric: "m"}); err != nil {
			t.Fatal(err)
		}

		if got, err := n.Delete(Repeated(t.Context(), time.Since(began)), Delete{Metric: "m"}); err != nil || got.Values != 5 {
			t.Errorf("retry = %+v, %v, want 5 values", got, err)
		}
	})
}

func TestDelete_ChecksTheLabelSetsThatItsPreparationStores(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := quarantineTestMetric(t, c)
		n.BeforeDelete(func(context.Context, *storage.Deletion) error {
			b := testBatch(t, 2, 1, "n", 1)
			b.Deltas[0].Metric = `m{v="2"}`
			_, err := c.send(b)
			return err
		})

		_, err := n.Delete(t.Context(), Delete{Metric: "m"})
		if in, ok := errors.AsType[*window.InputError](err); !ok || in.Reason != window.ReasonFurtherLabels {
			t.Errorf("Delete = %v, want %s", err, window.ReasonFurtherLabels)
		}
	})
}
