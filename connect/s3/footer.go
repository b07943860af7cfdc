package s3

import (
	"encoding/binary"
	"fmt"

	"github.com/parquet-go/parquet-go/encoding/thrift"
	pq "github.com/parquet-go/parquet-go/format"
)

// maxBound is the longest minimum or maximum that a Parquet footer keeps, in bytes.
const maxBound = 128

// dropLongBounds removes long minimums and maximums from the footer, in place. The library copies whole values there. Its
// option to skip them is unsafe, because the page index then claims that all values are empty, and a reader that trusts the
// index misses rows.
//
//	| pages and indexes | footer, in Thrift | length of the footer, u32le | "PAR1" |
func dropLongBounds(object []byte) ([]byte, error) {
	end := len(object) - 8
	start := end - int(binary.LittleEndian.Uint32(object[end:]))

	var footer pq.FileMetaData
	if err := thrift.Unmarshal(new(thrift.CompactProtocol), object[start:end], &footer); err != nil {
		return nil, fmt.Errorf("read the footer: %w", err)
	}

	for _, group := range footer.RowGroups {
		for i := range group.Columns {
			if s := &group.Columns[i].MetaData.Statistics; max(len(s.MinValue), len(s.MaxValue)) > maxBound {
				*s = pq.Statistics{NullCount: s.NullCount}
			}
		}
	}

	encoded, err := thrift.Marshal(new(thrift.CompactProtocol), &footer)
	if err != nil {
		return nil, fmt.Errorf("write the footer: %w", err)
	}

	object = binary.LittleEndian.AppendUint32(append(object[:start], encoded...), uint32(len(encoded)))
	return append(object, "PAR1"...), nil
}
