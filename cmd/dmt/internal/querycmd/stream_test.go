package querycmd

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// alignedRows is the number of rows that cli.PartWriter buffers before it starts writing.
const alignedRows = 1000

// perNodeAnswer returns a query result with one row per node, with or without labels.
func perNodeAnswer(nodes int, labels bool) window.Answer {
	a := window.Answer{Metric: `m{x="\"results\":["}`, Span: window.Span{From: 10, To: 20}, AppliedIndex: 7, BucketsMerged: nodes, Method: window.NearestRank}
	for n := range nodes {
		s := sketch.New(7)
		s.AddInt(int64(n) * int64(n))
		r := window.Result{Node: fmt.Sprintf("n%d\t", n), Span: a.Span, Count: 1, Min: s.Min(), Max: s.Max(), Nodes: 1,
			Estimates: []window.QuantileEstimate{{Q: 0.5, Estimate: s.Median()}}}
		if labels {
			r.Labels = []window.Label{{Name: "x", Value: "a,b"}}
		}
		a.Results = append(a.Results, r)
	}
	return a
}

// inParts yields a query result in random parts, as client.QueryStream does.
func inParts(a window.Answer, random *rand.Rand) iter.Seq2[window.Answer, error] {
	return func(yield func(window.Answer, error) bool) {
		part, rest := a, a.Results
		part.Results = nil
		if !yield(part, nil) {
			return
		}
		for len(rest) > 0 {
			n := 1 + random.IntN(len(rest))
			part.Results, rest = rest[:n], rest[n:]
			if !yield(part, nil) {
				return
			}
		}
		if len(a.Results) == 0 {
			yield(window.Answer{}, client.ErrNoData)
		}
	}
}

func newStreamWriter(o *cli.Output, to *bytes.Buffer) *StreamWriter {
	return &StreamWriter{
		PartWriter: cli.PartWriter{Output: o, To: to},
		Table:      func(a window.Answer) cli.Table { return Table(o, a) },
	}
}

func TestStreamWriter_MatchesUnstreamedOutput(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, format := range []string{"json", "csv", "table"} {
		for _, nodes := range []int{0, 1, 2, 50, alignedRows} {
			a := perNodeAnswer(nodes, nodes%2 == 0)
			o := &cli.Output{Format: format, UTC: true}
			var want, got bytes.Buffer
			if err := o.Write(&want, Table(o, a), api.AnswerToProto(a)); err != nil {
				t.Fatal(err)
			}
			w := newStreamWriter(o, &got)
			head, err := w.WriteAll(inParts(a, random))
			if errors.Is(err, client.ErrNoData) != (nodes == 0) || nodes > 0 && err != nil || head.Metric != a.Metric {
				t.Errorf("%s of %d nodes: %v, of %q", format, nodes, err, head.Metric)
			}
			if got.String() != want.String() {
				t.Errorf("%s of %d nodes:\n%.500s\nwant\n%.500s", format, nodes, &got, &want)
			}
		}
	}
}

// Columns may widen after the first rows have been written, but never narrow.
func TestStreamWriter_KeepsColumnsAligned(t *testing.T) {
	a := perNodeAnswer(12*alignedRows, false)
	var got bytes.Buffer
	w := newStreamWriter(&cli.Output{Format: "table", UTC: true}, &got)
	if _, err := w.WriteAll(inParts(a, rand.New(rand.NewPCG(3, 4)))); err != nil {
		t.Fatal(err)
	}
	lines, at := strings.Split(strings.TrimSuffix(got.String(), "\n"), "\n"), 0
	if len(lines) != 1+len(a.Results) {
		t.Fatalf("%d lines for %d results", len(lines), len(a.Results))
	}
	for i, line := range lines[1:] {
		next := strings.Index(line, "exact")
		if next < at {
			t.Fatalf("line %d ends at %d, the one before at %d:\n%s\n%s", i+1, next, at, lines[i], line)
		}
		at = next
	}
}

// A failed stream leaves the JSON output unterminated.
func TestStreamWriter_LeavesFailedOutputUnterminated(t *testing.T) {
	a := perNodeAnswer(5, false)
	lost := errors.New("lost")
	var got bytes.Buffer
	w := newStreamWriter(&cli.Output{Format: "json"}, &got)
	_, err := w.WriteAll(func(yield func(window.Answer, error) bool) {
		head := a
		head.Results = nil
		_ = yield(head, nil) && yield(a, nil) && yield(window.Answer{}, lost)
	})
	if !errors.Is(err, lost) || !strings.Contains(got.String(), `"n4\t"`) || json.Valid(got.Bytes()) {
		t.Errorf("%v, written: %s", err, &got)
	}
}

// The caption, the header and the escaping of labels are the same, wherever the parts end.
func TestStreamWriter_MatchesUnstreamedWideTable(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for _, o := range []*cli.Output{{Format: "table", UTC: true}, {Format: "csv", Spreadsheet: true, MissingClusters: []string{"us"}}} {
		for _, step := range []time.Duration{0, 10 * time.Second} {
			for _, nodes := range []int{0, 1, 50} {
				q := window.Query{ByNode: true, GroupBy: []string{"x"}, Step: step}
				a := perNodeAnswer(nodes, true)
				for i := range a.Results {
					a.Results[i].Labels[0].Value = "-5m"
					if step > 0 && i == 30 {
						a.Results[i].Span = window.Span{From: 20, To: 30}
					}
				}

				var want, got bytes.Buffer
				w := newStreamWriter(o, &got)
				w.Table = func(a window.Answer) cli.Table { return WideTable(o, q, a) }
				if err := o.Write(&want, w.Table(a), nil); err != nil {
					t.Fatal(err)
				}
				if _, err := w.WriteAll(inParts(a, random)); err != nil && nodes > 0 {
					t.Fatal(err)
				}

				if got.String() != want.String() || nodes == 0 && got.Len() > 0 {
					t.Errorf("%s of %d nodes with the step %v:\n%.500s\nwant\n%.500s", o.Format, nodes, step, &got, &want)
				}
				if escaped := strings.Count(got.String(), "\n'-5m,"); o.Spreadsheet && escaped != nodes {
					t.Errorf("the spreadsheet escapes %d of %d labels:\n%.500s", escaped, nodes, &got)
				}
			}
		}
	}
}
