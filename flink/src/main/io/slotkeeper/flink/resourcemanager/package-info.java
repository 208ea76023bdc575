/** What the leading JobManager does for its cluster: it gets and moves TaskManagers, and reports the status. */
package io.slotkeeper.flink.resourcemanager;
