package agent

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

type discardTarget struct{}

func (discardTarget) AddIntN(int64, uint64)      {}
func (discardTarget) AddN(float64, uint64) error { return nil }

// discardTargets lists the opened metrics, and has no limit.
type discardTargets []window.Metric

func (t *discardTargets) Open(m window.Metric) (intake.Target, bool) {
	*t = append(*t, m)
	return discardTarget{}, true
}

func (*discardTargets) Remembers(window.Metric) bool { return true }

// BenchmarkSink measures a datagram with one line. In "uncached" there are more spellings
// than the intake remembers, so every line is mapped to its metric again.
func BenchmarkSink(b *testing.B) {
	for name, spellings := range map[string]int{"cached": 100, "uncached": 10_000} {
		b.Run(name, func(b *testing.B) {
			k := &lineIngester{}
			k.intake = newIntake(new(discardTargets), 100, slog.New(slog.DiscardHandler))
			lines := make([]string, spellings)
			for i := range lines {
				lines[i] = fmt.Sprintf("page.load:320|ms|#env:prod,route:/r%d,dd.internal.entity_id:%d", i%100, i)
			}
			for i := 0; b.Loop(); i++ {
				k.addPacket("udp", lines[i%len(lines)], false)
			}
		})
	}
}
