package storage

import (
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// readNodeIDs reads the IDs of a group from a file that has nodeCount nodes.
func readNodeIDs(tx *bbolt.Tx, group, nodeCount uint32) ([]string, error) {
	table := tx.Bucket([]byte(rows.TableNodes))
	if table == nil {
		return nil, newDamagedError(rows.TableNodes, "all", rows.ErrNoTable)
	}

	first := group * rows.GroupSize
	cursor := table.Cursor()
	ids := make([]string, min(nodeCount-min(first, nodeCount), rows.GroupSize))
	wanted := rows.NumberKey(nil, first)
	key, value := cursor.Seek(wanted)
	for i := range ids {
		if wanted = rows.NumberKey(wanted[:0], first+uint32(i)); !slices.Equal(key, wanted) {
			value = nil
		}

		payload, err := rows.VerifyChecksum(rows.TableNodes, wanted, value)
		if err == nil {
			ids[i], err = rows.ParseNodeRow(payload)
		}
		if err != nil {
			return nil, newDamagedError(rows.TableNodes, fmt.Sprint("node ", first+uint32(i)), err)
		}
		key, value = cursor.Next()
	}
	return ids, nil
}

// maxCachedNodeGroups limits the groups that a nodeReader keeps, at about 3 KiB each. With fewer, a query
// that sorts many archived nodes would read them repeatedly.
const maxCachedNodeGroups = 1 << 12

// nodeReader returns the IDs of the nodes of a view.
type nodeReader struct {
	view  *view
	count uint32

	idsByGroup map[uint32][]string
	describeMu sync.Mutex // serialises the calls of describe
}

// Len returns the number of nodes. It includes every node of the view, and maybe later ones.
func (r *nodeReader) Len() uint32 { return r.count }

// ID returns the ID of a node. It must run under fileops.Guard, which returns the error for a corrupt
// record. The catalogue must not be locked.
func (r *nodeReader) ID(node uint32) string {
	ids, err := r.idsOfGroup(node / rows.GroupSize)
	if err != nil {
		fileops.Abort(err)
	}
	return ids[node%rows.GroupSize]
}

func (r *nodeReader) idsOfGroup(group uint32) (ids []string, err error) {
	if ids = r.idsByGroup[group]; ids != nil {
		return ids, nil
	}

	if ids = r.view.catalogue.residentNodeIDs(r.view.residents, group); ids == nil {
		ids, err = readNodeIDs(r.view.tx, group, r.view.fileState.nodeCount)
	}
	if r.idsByGroup == nil || len(r.idsByGroup) >= maxCachedNodeGroups {
		r.idsByGroup = make(map[uint32][]string)
	}
	r.idsByGroup[group] = ids
	return ids, err
}

// describe returns the ID of a node for an error message, or its number if the ID is unreadable. Several
// goroutines may call it at once, while the view is otherwise idle.
func (r *nodeReader) describe(node uint32) (id string) {
	r.describeMu.Lock()
	defer r.describeMu.Unlock()

	err := fileops.Guard(func() error {
		id = r.ID(node)
		return nil
	})
	if err != nil {
		return fmt.Sprint("number ", node)
	}
	return id
}

// lookUpNodes returns the sorted numbers of the given node IDs, omitting unknown ones.
func (v *view) lookUpNodes(ids ...string) (numbers []uint32, err error) {
	for _, id := range ids {
		n, ok := v.catalogue.lookUpResidentNode(v.residents, id)
		if !ok {
			if n, ok, err = v.findArchivedNode(id); err != nil {
				return nil, err
			}
		}

		if ok && n < v.nodes.Len() {
			numbers = append(numbers, n)
		}
	}

	slices.Sort(numbers)
	return slices.Compact(numbers), nil
}

// findArchivedNode returns the number of a node that is archived, or once was.
func (v *view) findArchivedNode(id string) (n uint32, found bool, err error) {
	if v.archive == nil {
		return 0, false, nil
	}

	numbers, err := v.archive.FindHash(archive.KindNode, archive.HashOf(id))
	for _, n := range numbers {
		if n < v.nodes.Len() && v.nodes.ID(n) == id {
			return n, true, nil
		}
	}
	return 0, false, err
}

// wasNodeErased reports whether a node has been erased. It is reliable only for an ID that could be read as a pattern.
func (v *view) wasNodeErased(id string) (bool, error) {
	if v.archive == nil || !window.AmbiguousNode(id) {
		return false, nil
	}

	numbers, err := v.archive.FindHash(archive.KindNode, archive.HashOf(id))
	return slices.ContainsFunc(numbers, func(n uint32) bool { return n < v.nodes.Len() && isNodePlaceholder(v.nodes.ID(n)) }), err
}

// activeNodes returns the nodes that may have data of any metric which the filter accepts.
func (v *view) activeNodes(f timeFilter) (*rows.NodeSet, error) {
	// Allow for one widest bucket. A quarantined row is dated at the start of its bucket, which may
	// precede the node's first value.
	tiers := v.cluster.Tiers
	f.firstBefore = min(f.firstBefore, window.MaxTime) + int64(tiers[len(tiers)-1].Width)

	nodes := v.catalogue.activeResidentNodes(v.residents, v.nodes.Len(), f)
	if v.archive == nil {
		return nodes, nil
	}

	// The stored bounds of the last group may have nodes that were lost with the head.
	err := v.archive.SelectNodes(nodes, f.firstBefore, f.lastFrom)
	for n := nodes.Ceil(int64(v.nodes.Len())); n >= 0; n = nodes.Ceil(n) {
		nodes.Remove(uint32(n))
	}
	return nodes, err
}

// selectNodes returns a selection among the nodes of the view. As with nodeReader.ID, it must be used under
// fileops.Guard.
func (v *view) selectNodes(matcher window.NodeMatcher) *nodeSelection {
	return newNodeSelection(matcher, func(group uint32) []string {
		ids, err := v.nodes.idsOfGroup(group)
		if err != nil {
			fileops.Abort(err)
		}
		return ids
	})
}

// matchAllNodes returns all nodes of the view that match, or nil if the matcher accepts any node. For a
// pattern, it reads every ID.
func (v *view) matchAllNodes(matcher window.NodeMatcher) (*rows.NodeSet, error) {
	if matcher.All() {
		return nil, nil
	}
	if ids, exact := matcher.Exact(); exact {
		numbers, err := v.lookUpNodes(ids...)
		return newNodeSet(numbers), err
	}

	nodes := new(rows.NodeSet)
	for group := range countNodeGroups(v.nodes.Len()) {
		ids, err := v.nodes.idsOfGroup(group)
		if err != nil {
			return nil, err
		}
		nodes.AddWord(group, matchNodeGroup(ids, matcher))
	}
	return nodes, nil
}
