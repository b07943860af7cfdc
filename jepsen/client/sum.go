package client

import (
	"strconv"

	"github.com/cespare/xxhash/v2"
)

// Sum returns a short hash of an event's data, for detecting changes.
func Sum(data []byte) string { return strconv.FormatUint(xxhash.Sum64(data), 36) }
