package rejection

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

func TestTable_BoundsWrongClocks(t *testing.T) {
	table := NewTable(slog.New(slog.DiscardHandler))
	for i := range 2 * maxClockRows {
		table.addWrongClock(time.Hour, outcome.Point{Metric: "m", Node: fmt.Sprint(i)})
	}
	if got := len(table.Rows("", false)); got != maxClockRows {
		t.Errorf("the table has %d rows, want %d", got, maxClockRows)
	}
}
