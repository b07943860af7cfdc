package pluginv1

import (
	"errors"
	"fmt"
)

// Validate returns an error if the description breaks the protocol.
func (x *Description) Validate() error {
	if _, known := Exactness_name[int32(x.Exactness)]; !known {
		return fmt.Errorf("unknown exactness %d", x.Exactness)
	}
	if x.Exactness == Exactness_EXACTNESS_DEDUP && x.DedupWindowMs == 0 {
		return errors.New("EXACTNESS_DEDUP needs dedup_window_ms")
	}
	if x.JoinsBatches && x.Exactness == Exactness_EXACTNESS_OVERWRITE {
		return errors.New("EXACTNESS_OVERWRITE does not allow joins_batches")
	}
	return nil
}

// Validate returns an error unless every event of the batch has a result with a known status and class.
func (x *DeliverResponse) Validate(batch *SinkBatch) error {
	if len(x.Results) != len(batch.Deliveries) {
		return fmt.Errorf("%d results for %d events", len(x.Results), len(batch.Deliveries))
	}

	for i, r := range x.Results {
		if _, known := Status_name[int32(r.GetStatus())]; !known || r.GetStatus() == Status_STATUS_UNSPECIFIED {
			return fmt.Errorf("result %d has the status %v", i, r.GetStatus())
		}
		if _, known := Class_name[int32(r.Failure)]; !known {
			return fmt.Errorf("result %d has the class %v", i, r.Failure)
		}
	}
	return nil
}
