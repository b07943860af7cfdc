package plugin

import "penstock/plugin/pluginv1"

// The messages of the protocol. Package pluginv1 documents their fields.
type (
	Instance          = pluginv1.Instance
	Upstream          = pluginv1.Upstream
	UpstreamSource    = pluginv1.UpstreamSource
	Description       = pluginv1.Description
	Finding           = pluginv1.Finding
	Event             = pluginv1.Event
	Extension         = pluginv1.Extension
	DataKind          = pluginv1.DataKind
	ExtensionKind     = pluginv1.ExtensionKind
	Exactness         = pluginv1.Exactness
	Class             = pluginv1.Class
	Offset            = pluginv1.Offset
	OpenSourceRequest = pluginv1.OpenSourceRequest
	ReadRequest       = pluginv1.ReadRequest
	Record            = pluginv1.Record
	SourceBatch       = pluginv1.SourceBatch
	AckRequest        = pluginv1.AckRequest
	Delivery          = pluginv1.Delivery
	SinkBatch         = pluginv1.SinkBatch
	Result            = pluginv1.Result
	SchemaVersion     = pluginv1.SchemaVersion
)

// The roles of an instance.
const (
	RoleSource = pluginv1.Role_ROLE_SOURCE
	RoleSink   = pluginv1.Role_ROLE_SINK
)

// The kinds of an event's data.
const (
	DataNone   = pluginv1.DataKind_DATA_KIND_NONE
	DataJSON   = pluginv1.DataKind_DATA_KIND_JSON
	DataText   = pluginv1.DataKind_DATA_KIND_TEXT
	DataBinary = pluginv1.DataKind_DATA_KIND_BINARY
)

// The JSON types of an extension's value.
const (
	ExtensionString  = pluginv1.ExtensionKind_EXTENSION_KIND_STRING
	ExtensionInteger = pluginv1.ExtensionKind_EXTENSION_KIND_INTEGER
	ExtensionBoolean = pluginv1.ExtensionKind_EXTENSION_KIND_BOOLEAN
)

// The mechanisms by which a sink achieves exactly-once delivery.
const (
	ExactnessNone        = pluginv1.Exactness_EXACTNESS_NONE
	ExactnessTransaction = pluginv1.Exactness_EXACTNESS_TRANSACTION
	ExactnessOverwrite   = pluginv1.Exactness_EXACTNESS_OVERWRITE
	ExactnessDedup       = pluginv1.Exactness_EXACTNESS_DEDUP
)

// The results for one event.
const (
	StatusDelivered    = pluginv1.Status_STATUS_DELIVERED
	StatusAlreadyThere = pluginv1.Status_STATUS_ALREADY_THERE
	StatusFailed       = pluginv1.Status_STATUS_FAILED
)

// The classes of a failure.
const (
	ClassTransient = pluginv1.Class_CLASS_TRANSIENT
	ClassPermanent = pluginv1.Class_CLASS_PERMANENT
	ClassAuth      = pluginv1.Class_CLASS_AUTH
	ClassPoison    = pluginv1.Class_CLASS_POISON
)
