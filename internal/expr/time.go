package expr

import (
	"fmt"
	"time"

	"cel.dev/cel-go/common/types"

	"penstock/internal/spec"
)

// CommittedAt sets the calendar time from which spec.MaxDelay is measured, in Unix nanoseconds. If it is unset or 0,
// there is no limit on the delay.
func (in *Input) CommittedAt(stamp int64) *Input {
	in.committed = stamp
	return in
}

// Time evaluates an expression of the shape Time. It returns the zero time for null.
func (v *Value) Time(in *Input) (time.Time, error) {
	return build(v, &run{in: in}, func(_ *run, result any) (time.Time, error) {
		at, err := asTime(result)
		if in.committed != 0 && at.After(time.Unix(0, in.committed).Add(spec.MaxDelay)) {
			return time.Time{}, problem(fmt.Sprintf("the time is more than %d days ahead", spec.MaxDelay/(24*time.Hour)))
		}
		return at, err
	})
}

func asTime(v any) (time.Time, error) {
	switch v := v.(type) {
	case nil:
		return time.Time{}, nil
	case types.Timestamp:
		return v.Time, nil
	case string:
		at, err := time.Parse(time.RFC3339, v)
		if err != nil { // drop err, because its text would quote the event
			return time.Time{}, problem("the string is not a time in RFC 3339, such as 2027-01-05T14:00:00Z")
		}
		return at, nil
	}
	return time.Time{}, problem("got " + kindOf(v) + ", want a timestamp, a string in RFC 3339 or null")
}
