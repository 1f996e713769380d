package boltfile

import (
	"errors"
	"fmt"
	"math"
	"os"
	"syscall"

	berrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
)

// maxFileBytes bounds the file, which matters only with 32 bits. bbolt computes sizes as int: beyond that range it
// would stop enlarging its mapping, and later take the file for damaged. The margin covers one step of growth.
var maxFileBytes = math.MaxInt - 64<<20

// checkFileSize rejects a file that bbolt cannot map.
func checkFileSize(path string) error {
	if info, err := os.Stat(path); err == nil && info.Size() > int64(maxFileBytes) {
		return explainAddressSpace(berrors.ErrMaxSizeReached)
	}
	return nil // opening the file reports any other problem
}

// explainAddressSpace adds the cause and the next step to an error that means that the file cannot be mapped.
func explainAddressSpace(err error) error {
	isDenied := isMmapDenied(err) && errors.Is(err, syscall.ENOMEM) || textmatch.IsFailedBoltRemap(err)
	if maxFileBytes < math.MaxInt32 && (isDenied || errors.Is(err, berrors.ErrMaxSizeReached)) {
		return fmt.Errorf("%w: the state file is too large for a 32-bit program; use a 64-bit build of dmt", err)
	}
	return err
}
