package pluginv1

import (
	"bytes"
	"encoding/json"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Key identifies the source or emitter among those of all clusters, across restarts and owners. Use it for marks and
// transactional ids.
func (x *Instance) Key() string {
	return fmt.Sprintf("%s/%s/%d/%s", x.GetClusterId(), x.GetChannel(), x.GetGeneration(), x.GetName())
}

// DecodeConfig reads the configuration into v. An unknown key is an error. All its errors are permanent.
func (x *Instance) DecodeConfig(v any) error {
	if len(x.GetConfig()) == 0 {
		return nil
	}

	d := json.NewDecoder(bytes.NewReader(x.GetConfig()))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return status.Errorf(codes.InvalidArgument, "config: %v", err)
	}
	return nil
}
