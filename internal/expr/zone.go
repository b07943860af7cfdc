package expr

import (
	"archive/zip"
	_ "embed"
	"io/fs"
	"strings"
	"sync"
	"time"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
)

// zoneArchive is Go's copy of the IANA Time Zone Database, which is in the public domain. Importing time/tzdata would
// not be enough, because time.LoadLocation prefers the host's files, and these differ between nodes.
//
//go:generate cp $GOROOT/lib/time/zoneinfo.zip .
//go:embed zoneinfo.zip
var zoneArchive string

var zoneFiles = sync.OnceValues(func() (*zip.Reader, error) {
	return zip.NewReader(strings.NewReader(zoneArchive), int64(len(zoneArchive)))
})

// loadedZones maps names to *time.Location. It holds only zones of the archive, which bounds its size.
var loadedZones sync.Map

const errUnknownZone problem = `unknown time zone; want a name such as "Europe/Berlin", or an offset such as "+01:00"`

// takesZone has the methods of a timestamp that accept a time zone.
var takesZone = map[string]bool{
	overloads.TimeGetFullYear:     true,
	overloads.TimeGetMonth:        true,
	overloads.TimeGetDayOfYear:    true,
	overloads.TimeGetDate:         true,
	overloads.TimeGetDayOfMonth:   true,
	overloads.TimeGetDayOfWeek:    true,
	overloads.TimeGetHours:        true,
	overloads.TimeGetMinutes:      true,
	overloads.TimeGetSeconds:      true,
	overloads.TimeGetMilliseconds: true,
}

func loadZone(name string) (*time.Location, error) {
	if zone, ok := loadedZones.Load(name); ok {
		return zone.(*time.Location), nil
	}

	files, err := zoneFiles()
	if err != nil {
		return nil, err
	}
	data, err := fs.ReadFile(files, name)
	if err != nil { // drop err, because its text would quote the event
		return nil, errUnknownZone
	}

	// Clone the name, because a substring would keep its whole event in memory.
	name = strings.Clone(name)
	zone, err := time.LoadLocationFromTZData(name, data)
	if err != nil {
		return nil, err
	}
	loadedZones.Store(name, zone)
	return zone, nil
}

// inZone wraps a method such as getHours, so that the library never looks up a zone on the host.
func inZone(method function) function {
	return func(m *meter, args []any) (any, error) {
		at, isTime := args[0].(types.Timestamp)
		name, hasZone := args[len(args)-1].(string)
		if !isTime || !hasZone {
			return method(m, args)
		}
		if err := m.charge(timeZoneCost + textCost(name)); err != nil {
			return nil, err
		}

		// The library reads an offset, such as +01:00, without the host's help.
		if strings.Contains(name, ":") {
			result, err := method(m, args)
			if err != nil {
				return nil, errUnknownZone
			}
			return result, nil
		}

		zone, err := loadZone(name)
		if err != nil {
			return nil, err
		}
		_, offset := at.In(zone).Zone()
		wallClock := at.UTC().Add(time.Duration(offset) * time.Second)
		return method(m, []any{types.Timestamp{Time: wallClock}})
	}
}

// tryZone checks a literal time zone at compile time. An unknown zone is a compile error, because the method would fail for
// every event.
func (c *compiler) tryZone(method function, operand ast.Expr) {
	if name, ok := operand.AsLiteral().(types.String); ok {
		_, err := method(&meter{}, []any{types.Timestamp{}, string(name)})
		c.fail(operand, err)
	}
}

// withFixedOffset detaches a timestamp from the host's zone. time.Parse chooses that zone if the offset fits, and a
// later time would then follow the host's daylight saving time.
func withFixedOffset(at types.Timestamp) types.Timestamp {
	if at.Location() != time.Local {
		return at
	}
	_, offset := at.Zone()
	return types.Timestamp{Time: at.In(time.FixedZone("", offset))}
}
