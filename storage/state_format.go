package storage

import (
	"encoding/binary"
	"fmt"
	"math"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// FormatVersion is the first byte of a file's format record in all releases. A file with another
// version is rejected. The rest of the record identifies the table layout.
const FormatVersion = 3

// Keys of the meta table. All values are checksummed.
const (
	metaKeyFormat        = "format"        // file and cluster format, encoded by appendFormat
	metaKeyCluster       = "cluster"       // cluster settings, encoded by Cluster.append; empty before init
	metaKeyState         = "state"         // state machine's counters and clocks, encoded by state.append
	metaKeyConfiguration = "configuration" // uvarint index, then the Raft configuration; empty until one is set
)

// ClusterFormat is the feature level of a cluster. It determines the log entries, encodings and
// state machine rules that all members must support. Each format includes the earlier ones. A log
// entry raises the format, and nothing lowers it.
//
// A cluster that was created without a format has format 0 until it is upgraded.
type ClusterFormat uint32

// These are the cluster formats. The table of formats in raftfsm/DESIGN.md lists the features of each.
const (
	ClusterFormat1 ClusterFormat = 1
	ClusterFormat2 ClusterFormat = 2
	ClusterFormat3 ClusterFormat = 3
	ClusterFormat4 ClusterFormat = 4
	ClusterFormat5 ClusterFormat = 5
	ClusterFormat6 ClusterFormat = 6
	ClusterFormat7 ClusterFormat = 7
	ClusterFormat8 ClusterFormat = 8
	ClusterFormat9 ClusterFormat = 9

	ClusterFormat10 ClusterFormat = 10
	ClusterFormat11 ClusterFormat = 11

	latestClusterFormat = ClusterFormat11
)

// LatestClusterFormat returns the highest format that this build supports.
func LatestClusterFormat() ClusterFormat { return latestClusterFormat }

func (f ClusterFormat) check() error {
	if f > latestClusterFormat {
		return fmt.Errorf("cluster format %d is enabled, and this version supports up to %d: update this member", f, latestClusterFormat)
	}
	return nil
}

// omitsSoleNodeRows reports whether a bucket with a single node is stored only as a fleet row.
func (f ClusterFormat) omitsSoleNodeRows() bool { return f >= ClusterFormat7 }

// archivesLowResolution reports whether a metric with low-resolution spans may be archived.
func (f ClusterFormat) archivesLowResolution() bool { return f >= ClusterFormat9 }

// separatesLayouts reports whether the layout records have a table of their own.
func (f ClusterFormat) separatesLayouts() bool { return f >= ClusterFormat10 }

// tableLayout identifies the arrangement of the tables in a file of FormatVersion.
type tableLayout uint8

const (
	layoutUnpacked tableLayout = 1 // written by releases 0.1.0 and 0.2.0; package layout1 describes it
	layoutPacked   tableLayout = 2
	layoutArchived tableLayout = 3 // layout 2 and an archive; a file has it from its first archiving on
)

// fileFormat is the "format" record of the meta table:
//
//	u8 FormatVersion . uvarint cluster format . u8 layout
//
// Layout 1 omits the last field, and also the cluster format if it is 0. Every release checks this
// record first and accepts only the lengths that it supports. An old release therefore asks for an
// upgrade instead of reporting corruption.
type fileFormat struct {
	clusterFormat ClusterFormat
	layout        tableLayout
}

// appendFormat appends the "format" record of a file without an archive.
func appendFormat(b []byte, f ClusterFormat) []byte { return fileFormat{f, layoutPacked}.append(b) }

// formatOf returns the format of a file with the given state.
func formatOf(f ClusterFormat, s *state) fileFormat {
	if s.archive.exists() {
		return fileFormat{f, layoutArchived}
	}
	return fileFormat{f, layoutPacked}
}

func (f fileFormat) append(b []byte) []byte {
	return append(binary.AppendUvarint(append(b, FormatVersion), uint64(f.clusterFormat)), byte(f.layout))
}

// parseFormat decodes the record, and rejects a file that this build cannot use.
func parseFormat(b []byte) (fileFormat, error) {
	switch {
	case len(b) == 1 && b[0] < FormatVersion:
		return fileFormat{}, fmt.Errorf("the file is of format %d, from before the first release, and this version reads %d: "+
			"begin with an empty directory, or let this member join again from one", b[0], FormatVersion)
	case len(b) == 1 && b[0] == FormatVersion:
		return fileFormat{layout: layoutUnpacked}, nil
	case len(b) > 1 && b[0] == FormatVersion:
		r := binread.Reader{Rest: b[1:]}
		f := ClusterFormat(r.Number("cluster format", math.MaxUint32))
		if r.Err == nil && len(r.Rest) == 0 && f > 0 {
			return fileFormat{f, layoutUnpacked}, f.check()
		}
		if layout := tableLayout(r.Byte("layout")); (layout == layoutPacked || layout == layoutArchived) && r.Done() == nil {
			return fileFormat{f, layout}, f.check()
		}
	}
	return fileFormat{}, fmt.Errorf("the file is of format %v, this version reads %v: update this member", b, fileFormat{latestClusterFormat, layoutArchived}.append(nil))
}

func readFormat(tx *bbolt.Tx) (fileFormat, error) {
	b, err := readChecksummedValue(tx, rows.TableMeta, []byte(metaKeyFormat))
	if err != nil {
		return fileFormat{}, err
	}
	return parseFormat(b)
}
