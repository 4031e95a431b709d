// Package params defines the cluster-wide parameters, such as
// safety-net-hold-time, along with their types, defaults and valid ranges.
//
// Params holds a value for every parameter. Start reading at Parameters, the
// table that describes each one and drives parsing, validation and the
// reference documentation. The current values are part of the replicated state,
// and are stored by package tables.
//
// Many parameters have an equivalent in Microsoft Exchange Server. FromExchange
// translates Exchange's names and value syntax.
package params
