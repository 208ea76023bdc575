# Prints each value in the transcript $old that the transcript $new lacks or has changed. $new may hold more.

# Members that differ from run to run. Only their types are compared.
def varies: IN(
  "allocation_id", "SLOTKEEPER_ALLOCATION_ID", "released", "cluster_id", "session_id", "epoch", "generation", "term", "hash",
  "revision", "changed_in_revision", "changed_in_revisions", "applied_index", "last_log_index", "lag",
  "created_at", "finished_at", "registered_at", "drain_deadline", "last_heartbeat_ago_ms",
  "at", "duration_ms", "resource_seconds", "bench");

# Members that a later release may raise.
def grows: IN("feature_level", "feature_level_max");

def version: [scan("[0-9]+") | tonumber];

# Whether $now keeps the input. A range that lists its choices may gain some.
def is_kept_by($now):
  def choices: strings | select(startswith("one of ")) | ltrimstr("one of ") | split(", ");
  . == $now or any(choices - ($now | choices); . == []);

($old | add) as $old | ($new | add) as $new
| $old | paths(type | IN("object", "array") | not) as $path
| ($old | getpath($path)) as $was
| (try ($new | getpath($path[:-1]) | if has($path[-1]) then [.[$path[-1]]] else [] end) catch []) as $found
| select($found == [] or if any($path[]; varies) then ($was | type) != ($found[0] | type)
    elif $path[-1] | grows then ($was | type) != ($found[0] | type) or $found[0] < $was
    elif $path[-1] == "release" then ($found[0] | version) < ($was | version)
    else $was | is_kept_by($found[0]) | not end)
| "\($path | map(tostring) | join(" / ")): \($was | tojson) is now \(if $found == [] then "missing" else $found[0] | tojson end)"
