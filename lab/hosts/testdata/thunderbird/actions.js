// What a user does in Thunderbird. The test prepends this file to each script,
// so any state that must outlive a script is kept on the main window.

const { MailServices } = ChromeUtils.importESModule("resource:///modules/MailServices.sys.mjs");
const mainWindow = Services.wm.getMostRecentWindow("mail:3pane");
const msgWindow = mainWindow.msgWindow;
const server = MailServices.accounts.getIncomingServer("server1");

const sleep = ms => new Promise(resolve => mainWindow.setTimeout(resolve, ms));
const nameOf = folder => folder.URI.split("/").pop();
const findFolder = name => server.rootFolder.descendants.find(folder => nameOf(folder) == name);
const findInInbox = subject => [...findFolder("INBOX").messages].filter(header => header.subject == subject);

// setUp saves the password, and starts recording dialogs and downloaded headers.
async function setUp(host) {
  // The first new folder expands the account in the folder pane, which then marks
  // every folder as unverified. A discovery that is already running would remove
  // those folders, including INBOX, so hide the event from the pane.
  mainWindow.addEventListener("expanded", event => event.stopPropagation(), true);

  const login = Cc["@mozilla.org/login-manager/loginInfo;1"].createInstance(Ci.nsILoginInfo);
  login.init(`imap://${host}`, null, `imap://${host}`, server.username, "secret", "", "");
  await Services.logins.addLoginAsync(login);

  mainWindow.dialogs = [];
  Services.obs.addObserver(dialog => {
    mainWindow.dialogs.push(dialog.args?.text ?? "untitled");
    sleep(300).then(() => dialog.document.querySelector("dialog").cancelDialog());
  }, "common-dialog-loaded");

  mainWindow.downloads = [];
  MailServices.mfn.addListener({ msgAdded: header => mainWindow.downloads.push(header.subject) }, MailServices.mfn.msgAdded);

  // Notices about a lost connection are expected.
  MailServices.mailSession.addUserFeedbackListener({ onAlert: () => true, onCertError() {} });
}

async function createFolder(name) {
  server.rootFolder.createSubfolder(name, msgWindow);
  await waitForFolder(name);
}

async function renameFolder(from, to) {
  findFolder(from).rename(to, msgWindow);
  await waitForFolder(to);
}

async function waitForFolder(name) {
  if (findFolder(name)) {
    return;
  }

  await waitForEvent(Ci.nsIFolderListener.added, done => ({
    onFolderAdded: (parent, folder) => nameOf(folder) == name && done(),
  }));
  if (!findFolder(name)) {
    throw new Error(`folder ${name} did not appear`);
  }
}

// discoverFolders refreshes the folder list and resolves to the status. It
// replaces server.performExpand, which does not report when it has finished.
async function discoverFolders() {
  for (const folder of server.rootFolder.descendants) {
    folder.QueryInterface(Ci.nsIMsgImapMailFolder).verifiedAsOnlineFolder = false;
  }
  const status = await request(listener => MailServices.imap.discoverAllFolders(server.rootFolder, listener, msgWindow));
  if (status == Cr.NS_OK) {
    // Remove the folders that the server no longer lists.
    server.QueryInterface(Ci.nsIImapServerSink).discoveryDone();
  }
  return status;
}

// move starts moving a message. Thunderbird then refreshes the target folder and
// ignores other requests to refresh it, so describeMailbox waits for lastMove.
function move(subject, target) {
  mainWindow.lastMove = waitForEvent(Ci.nsIFolderListener.event, done => ({
    onFolderEvent: (folder, event) => event == "FolderLoaded" && nameOf(folder) == target && done(),
  }));
  MailServices.copy.copyMessages(findFolder("INBOX"), findInInbox(subject), findFolder(target), true, null, msgWindow, false);
}

function flag(subject) {
  findFolder("INBOX").markMessagesFlagged(findInInbox(subject), true);
}

// describeMailbox refreshes every folder and lists those with mail, as in
// "INBOX: a, b!; Work: c", where "!" marks a flagged message.
async function describeMailbox() {
  await mainWindow.lastMove;
  const discovery = await discoverFolders();
  if (discovery != Cr.NS_OK) {
    return `cannot list folders: ${discovery}`;
  }

  const folders = [];
  for (const folder of server.rootFolder.descendants) {
    const imapFolder = folder.QueryInterface(Ci.nsIMsgImapMailFolder);
    const status = await request(listener => imapFolder.updateFolderWithListener(msgWindow, listener));
    if (status != Cr.NS_OK) {
      return `cannot open ${nameOf(folder)}: ${status}`;
    }

    const headers = [...folder.messages];
    if (!headers.every(isCached)) {
      await request(listener => folder.downloadAllForOffline(listener, msgWindow));
    }
    if (headers.length > 0) {
      folders.push(`${nameOf(folder)}: ${headers.map(describeMessage).sort().join(", ")}`);
    }
  }
  return folders.sort().join("; ");
}

const isCached = header => header.flags & Ci.nsMsgMessageFlags.Offline;

function describeMessage(header) {
  if (!isCached(header) || !readCached(header).includes(`body-of-${header.subject}`)) {
    return `${header.subject} (wrong or missing body)`;
  }
  return header.subject + (header.isFlagged ? "!" : "");
}

function readCached(header) {
  const stream = Cc["@mozilla.org/scriptableinputstream;1"].createInstance(Ci.nsIScriptableInputStream);
  stream.init(header.folder.getMsgInputStream(header, {}));
  let text = "";
  for (let chunk = stream.read(4096); chunk; chunk = stream.read(4096)) {
    text += chunk;
  }
  stream.close();
  return text;
}

// request starts an IMAP operation and resolves to its status.
function request(start) {
  const finished = new Promise(resolve => start({
    OnStartRunningUrl() {},
    OnStopRunningUrl: (url, status) => resolve(status),
    QueryInterface: ChromeUtils.generateQI(["nsIUrlListener"]),
  }));
  return Promise.race([finished, sleep(25000).then(() => "timeout")]);
}

// waitForEvent waits up to a minute for a folder listener to call done.
async function waitForEvent(kind, makeListener) {
  const { promise, resolve: done } = Promise.withResolvers();
  const listener = makeListener(done);
  MailServices.mailSession.AddFolderListener(listener, kind);
  await Promise.race([promise, sleep(60000)]);
  MailServices.mailSession.RemoveFolderListener(listener);
}
