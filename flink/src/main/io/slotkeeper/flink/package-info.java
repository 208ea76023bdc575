/** The classes whose names are in launch scripts, in configuration or in serialized objects. They must not move. */
package io.slotkeeper.flink;
