/** The controller's access to the storage directory, with the identity of a version. */
package io.slotkeeper.flink.storage;
