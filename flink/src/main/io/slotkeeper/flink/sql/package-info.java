/** Splits SQL files, fills in their variables, and compares two versions. */
package io.slotkeeper.flink.sql;
