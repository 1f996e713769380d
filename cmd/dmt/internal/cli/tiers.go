package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

// ParseTiers converts the tiers that a cluster reports.
func ParseTiers(tiers []client.Tier) (window.Tiers, error) {
	var text strings.Builder
	for _, t := range tiers {
		fmt.Fprintf(&text, "%s node=%s fleet=%s\n", t.Width, cmp.Or(t.KeepNode, "forever"), cmp.Or(t.KeepFleet, "forever"))
	}
	return window.ParseTiers(text.String())
}
