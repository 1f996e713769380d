package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window"
)

// knownNodes holds the nodes that each metric had before the load.
type knownNodes map[string]map[string]bool

// fetchKnownNodes lists the nodes of the row's metric, unless they are known.
func (l *loader) fetchKnownNodes(ctx context.Context, r *datafile.Row) error {
	if l.client == nil || l.knownNodes[r.Metric] != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()
	l.missingClusters = nil
	metric := window.Metric(cmp.Or(r.Metric, l.metric))
	nodes, err := l.client.Nodes(ctx, string(metric.Only()), window.Linearizable)
	// A token for loading may lack read permission.
	if err != nil && !errors.Is(err, client.ErrUnknownMetric) && !errors.Is(err, client.ErrNoData) && !cli.IsDenied(err) {
		return fmt.Errorf("list the nodes of the metric: %w", err)
	}
	// A partial list could choose other nodes than an earlier load of the same file did.
	if len(l.missingClusters) > 0 {
		return cli.ExitError{Code: cli.ExitUnavailable, Err: fmt.Errorf(
			"list the nodes of the metric: the gateway cannot use %s; try again later, or give --addr a cluster's address",
			strings.Join(l.missingClusters, ", "))}
	}
	l.knownNodes[r.Metric] = make(map[string]bool)
	for _, n := range nodes {
		l.knownNodes[r.Metric][n.Node] = true
	}
	return nil
}

// chooseNode returns the node of a row. A column such as "web-1 (ms)" continues the node of that
// name, which 0.2.0 created, unless the metric also has web-1.
func (k knownNodes) chooseNode(r *datafile.Row) string {
	if k[r.Metric][r.NodeWithUnit] && !k[r.Metric][r.Node] {
		return r.NodeWithUnit
	}
	return r.Node
}
