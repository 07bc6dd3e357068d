// Keeps the contents of attached files until they are uploaded.
//
// Local storage is too small for them, so a draft has only a reference, and IndexedDB has the file.
// A file that the browser does not save stays in the memory of its tab.

/** @import { DraftFile, LocalFile } from "./drafts.js" */

import { savedDrafts, setAsideDrafts } from "./storage.js";

const DATABASE = "hubbub";
const OBJECT_STORE = "files";

/** @type {Map<string, File>} The files that the database does not have, or not yet, by key. */
const unsaved = new Map();
/** @type {Promise<IDBDatabase> | undefined} */
let database;

/**
 * Saves a file. Throws if the browser refuses, in which case only this page can load it.
 * @param {string} key
 * @param {File} file
 */
export async function saveFile(key, file) {
  unsaved.set(key, file);
  await transact("readwrite", (files) => files.put(file, key));
  unsaved.delete(key);
}

/**
 * Returns the contents of a file, or `undefined` if the browser has lost them.
 * @param {LocalFile} file
 * @returns {Promise<File | undefined>}
 */
export async function loadFile({ key }) {
  return unsaved.get(key) ?? transact("readonly", (files) => files.get(key)).catch(() => undefined);
}

/**
 * Deletes the contents of a file from this browser.
 * @param {DraftFile} file
 */
export async function deleteFile(file) {
  if (!("url" in file)) await deleteKey(file.key);
}

/**
 * Deletes the files to which no saved draft refers. That includes those that are being uploaded, so
 * it is only for the end or the change of a login.
 */
export async function deleteOrphanedFiles() {
  const savedKeys = await transact("readonly", (files) => files.getAllKeys()).catch(() => []);
  const orphans = new Set([...savedKeys.map(String), ...unsaved.keys()]);
  for (const [, { files = [] }] of [...savedDrafts.entries(), ...setAsideDrafts.entries()]) {
    for (const file of files) {
      if (!("url" in file)) orphans.delete(file.key);
    }
  }
  await Promise.all([...orphans].map(deleteKey));
}

/** @param {string} key */
async function deleteKey(key) {
  unsaved.delete(key);
  await transact("readwrite", (files) => files.delete(key)).catch(() => {});
}

/**
 * Runs one request in a transaction, and returns its result once that has committed.
 * @template T
 * @param {IDBTransactionMode} mode
 * @param {(files: IDBObjectStore) => IDBRequest<T>} createRequest
 * @returns {Promise<T>}
 */
async function transact(mode, createRequest) {
  database ??= openDatabase();
  const transaction = (await database).transaction(OBJECT_STORE, mode);
  const request = createRequest(transaction.objectStore(OBJECT_STORE));
  return new Promise((resolve, reject) => {
    transaction.oncomplete = () => resolve(request.result);
    transaction.onabort = () => reject(transaction.error);
  });
}

/** @returns {Promise<IDBDatabase>} */
function openDatabase() {
  return new Promise((resolve, reject) => {
    const request = indexedDB.open(DATABASE);
    request.onupgradeneeded = () => request.result.createObjectStore(OBJECT_STORE);
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
}
