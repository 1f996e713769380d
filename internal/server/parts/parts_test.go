package parts

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
)

// The minimum index needs a lagging follower, so package server tests it.

// openService returns the Service of a new cluster, which has one value of a node.
func openService(t *testing.T, nodeID string) *Service {
	t.Helper()
	node, forwarder := nodetest.Open(t)
	nodetest.Add(t, node, "m", nodeID, 1)

	return &Service{Node: node, Reader: query.NewReader(node, forwarder, nodetest.NoOutcomes{}, nil)}
}

// A gateway continues a read at another address if a member fails. That address may lead to another cluster.
func TestRead_ContinuesOnlyInTheClusterOfBegin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := openService(t, "own")
		other := openService(t, "other")

		begun, err := own.Begin(t.Context(), new(dmtv1.BeginRequest))
		if err != nil {
			t.Fatal(err)
		}
		listNodes := func(s *Service, clusterID string) (nodes []string, err error) {
			req := &dmtv1.ReadRequest{
				Kind: dmtv1.ReadRequest_NODE_IDS, ClusterId: clusterID, Grid: begun.GetRetained(), Precision: begun.GetPrecision(),
			}
			err = s.Read(t.Context(), req, func(res *dmtv1.ReadResponse) error {
				for _, row := range res.GetRows() {
					nodes = append(nodes, row.GetText())
				}
				return nil
			})
			return nodes, err
		}

		nodes, err := listNodes(own, begun.GetClusterId())
		if err != nil || !slices.Equal(nodes, []string{"own"}) {
			t.Errorf("Read in the same cluster = %v, %v; want [own]", nodes, err)
		}

		for _, id := range []string{begun.GetClusterId(), ""} {
			nodes, err := listNodes(other, id)
			detail, _ := api.FromError(err)
			if detail.GetReason() != api.ReasonClusterID || len(nodes) > 0 {
				t.Errorf("Read with the ID %q in another cluster = %v, %v; want the reason %s", id, nodes, err, api.ReasonClusterID)
			}
		}
	})
}
