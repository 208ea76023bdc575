/** Upgrades, heals and cleans up an application of {@code flink apply}, and tells its JobManagers how to start. */
package io.slotkeeper.flink.controller;
