CREATE TABLE `postroom_audit` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `at` bigint(20) NOT NULL,
  `actor` longtext NOT NULL,
  `action` longtext NOT NULL,
  `detail` longtext NOT NULL,
  `count` bigint(20) NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `failed_at` bigint(20) NOT NULL,
  `attempt` int(11) DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) NOT NULL,
  `error` longtext NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text NOT NULL,
  `handled_at` bigint(20) NOT NULL,
  `nonce` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint(4) NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 63, NULL, 2);
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint(20) NOT NULL AUTO_INCREMENT,
  `lane` tinyint(4) NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') NOT NULL DEFAULT 'ready',
  `blocks` tinyint(4) NOT NULL DEFAULT 0,
  `attempts` int(11) NOT NULL DEFAULT 0,
  `version` bigint(20) DEFAULT NULL,
  `due_at` bigint(20) DEFAULT NULL,
  `deliver_at` bigint(20) DEFAULT NULL,
  `expires_at` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL DEFAULT timestampdiff(MICROSECOND,'1970-01-01',utc_timestamp(6)),
  `settled_at` bigint(20) NOT NULL DEFAULT 0,
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext NOT NULL,
  `topic` longtext NOT NULL,
  `content_type` longtext NOT NULL DEFAULT 'application/json',
  `error` longtext DEFAULT NULL,
  `headers` longtext NOT NULL DEFAULT '{}',
  `payload` longblob NOT NULL,
  `size` bigint(20) GENERATED ALWAYS AS (octet_length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') GENERATED ALWAYS AS (case when `key` is null then 'none' when `blocks` = 1 then 'blocking' when left(`route`,6) <> _binary'inbox:' then 'none' when `state` = 'ready' then 'stored' when `state` = 'waiting' then 'early' else 'none' end) STORED,
  `unblock_at` bigint(20) GENERATED ALWAYS AS (case when `state` <> 'dead' then NULL when `blocks` = 1 and `expires_at` is not null then `expires_at` else 9223372036854775807 end) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `CONSTRAINT_1` CHECK (`lane` between 0 and 63 and `blocks` in (0,1) and octet_length(`id`) > 0),
  CONSTRAINT `CONSTRAINT_2` CHECK (`due_at` is not null = `state` in ('scheduled','waiting')),
  CONSTRAINT `CONSTRAINT_3` CHECK (`settled_at` <> 0 = `state` in ('sent','dead'))
) ENGINE=InnoDB AUTO_INCREMENT=16 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656462392d376134302d616339312d373161386636323833343536', x'696e626f783a7461736b73', 1, 55, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'31', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 82, in ship\n    self._act(call)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as dfb17242-70fa-536e-86a8-a54f00509ca1', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a312c2263616c6c223a2264696573222c22686f6f6b223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656462612d376130662d393861342d643238613063333739393032', x'696e626f783a7461736b73', 2, 13, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'32', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 82, in ship\n    self._act(call)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as bd34bd49-4575-5c0e-a71b-22976f47b3bc', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a322c2263616c6c223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656462612d376339352d616434342d306636363734393831393434', x'696e626f783a7461736b73', 3, 62, 'waiting', 1, 0, NULL, 1735736400123456, NULL, NULL, 1735732800123456, 0, x'5ac3bc72696368', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', 'the handler asked for a retry', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a312c2263616c6c223a227761697473227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656462622d376139662d623434652d313562353462393965643864', x'696e626f783a7461736b73', 4, 60, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:reset_password', 'postroom:tasks:reset_password', 'application/json', 'RuntimeError: (not shown, because the message is sensitive)\n  File \"/app/tests/compat/task_calls.py\", line 106, in reset_password\n    self._act(\"dies\")\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as 907bc912-7b16-5fe4-90d1-e8487d63d0a1', '{\"task-module\":\"tests.compat.task_calls\",\"postroom-sensitive\":\"true\"}', x'7b22746f6b656e223a227333637265742d746f6b656e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d663063342d373164352d616663352d666664326362653939616363', x'696e626f783a7461736b73', 10, 62, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'5ac3bc72696368', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a327d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d663063352d373566332d626362622d376639363861396330326266', x'696e626f783a7461736b73', 12, 63, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'6f776e2d6b6579', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a347d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d663063352d373935322d616265612d323061616665336237356164', x'696e626f783a7461736b73', 11, 59, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a332c2263697479223a224bc3b66c6e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d663063362d373631362d383536652d363131623466316438306563', x'696e626f783a7461736b73', 14, 50, 'scheduled', 0, 0, NULL, 1735740000123456, 1735740000123456, NULL, 1735732800123456, 0, NULL, 'postroom:tasks:remind', 'postroom:tasks:remind', 'application/json', NULL, '{\"note\":\"grüß dich\",\"task-module\":\"tests.compat.task_calls\"}', x'7b7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d663063362d376466642d626465342d616533323130646532666263', x'696e626f783a7461736b73', 13, 27, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'33', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a337d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d663063372d376365632d396365352d376266353366666535623161', x'696e626f783a6d61696c', 15, 23, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'postroom:mail:send-invoice', 'postroom:mail:send-invoice', 'application/json', NULL, '{}', x'7b226e756d626572223a393030373139393235343734303939332c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c2263697479223a224bc3b66c6e205c22e6b3a8e696875c2220f09f93a6222c22746f74616c223a22392e3930222c2272617465223a302e31392c2269735f70616964223a66616c73652c2263757272656e6379223a22455552222c226973737565645f6174223a22323032352d30312d30315431343a30303a30302e3132333435362b30323a3030222c226475655f6f6e223a22323032352d30322d3031222c226f70656e735f6174223a2230393a33303a3030222c227465726d223a2250333044543153222c227369676e6174757265223a224150383d222c226c696e6573223a5b7b2261727469636c65223a22546565222c227072696365223a22342e3935227d5d2c227461786573223a7b223139223a22312e3538227d2c22706572696f64223a5b323032352c225131225d2c2274616773223a5b226578706f7274225d2c226d656469756d223a227061706572222c226e6f7465223a6e756c6c2c226578747261223a7b22616e79223a5b312c6e756c6c5d7d7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'39303762633931322d376231362d356665342d393064312d653834383764363364306131', x'696e626f783a7461736b73', 7, 59, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:reset_password:failed', 'postroom:tasks:reset_password:failed', 'application/json', 'RuntimeError: (not shown, because the message is sensitive)\n  File \"/app/tests/compat/task_calls.py\", line 111, in revoke\n    self._act(\"dies\")\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")', '{\"causation-id\":\"01a2f42e-edbb-7a9f-b44e-15b54b99ed8d\",\"correlation-id\":\"01a2f42e-edbb-7a9f-b44e-15b54b99ed8d\",\"task-module\":\"tests.compat.task_calls\",\"postroom-sensitive\":\"true\",\"task-error\":\"RuntimeError: (not shown, because the message is sensitive)\"}', x'7b22746f6b656e223a227333637265742d746f6b656e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'62643334626434392d343537352d356330652d613731622d323239373666343762336263', x'696e626f783a7461736b73', 9, 18, 'waiting', 1, 0, NULL, 1735736400123456, NULL, NULL, 1735732800123456, 0, NULL, 'postroom:tasks:ship:failed', 'postroom:tasks:ship:failed', 'application/json', 'the handler asked for a retry', '{\"causation-id\":\"01a2f42e-edba-7a0f-98a4-d28a0c379902\",\"correlation-id\":\"01a2f42e-edba-7a0f-98a4-d28a0c379902\",\"task-module\":\"tests.compat.task_calls\",\"task-error\":\"RuntimeError: ausverkauft\",\"task-key\":\"2\"}', x'7b226f726465725f6964223a322c2263616c6c223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'64666231373234322d373066612d353336652d383661382d613534663030353039636131', x'696e626f783a7461736b73', 8, 30, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:ship:failed', 'postroom:tasks:ship:failed', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 87, in cancel_order\n    self._act(hook)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")', '{\"causation-id\":\"01a2f42e-edb9-7a40-ac91-71a8f6283456\",\"correlation-id\":\"01a2f42e-edb9-7a40-ac91-71a8f6283456\",\"task-module\":\"tests.compat.task_calls\",\"task-error\":\"RuntimeError: ausverkauft\",\"task-key\":\"1\"}', x'7b226f726465725f6964223a312c2263616c6c223a2264696573222c22686f6f6b223a2264696573227d');
CREATE TABLE `postroom_position` (
  `seq` bigint(20) NOT NULL,
  `first_seq` bigint(20) NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `lease` bigint(20) NOT NULL,
  `suspected_at` bigint(20) DEFAULT NULL,
  `routes` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint(20) DEFAULT NULL,
  `next_tick` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL,
  `covered_until` bigint(20) NOT NULL,
  `revision` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_schema` (
  `version` int(11) NOT NULL,
  `name` varchar(255) NOT NULL,
  `applied_at` bigint(20) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_schema (`version`, `name`, `applied_at`) values (-5, '0005_workers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-4, '0004_unique_and_schedules', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-3, '0003_servers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-2, '0002_positions', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (1, '0001_first_tables', 1735732800123456);
CREATE TABLE `postroom_server` (
  `consumer` varbinary(255) NOT NULL,
  `server` varbinary(512) NOT NULL,
  `previous` varbinary(512) DEFAULT NULL,
  `since` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'7461736b73', x'7365727665722031', NULL, 1735732800123456);
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text NOT NULL,
  `attempt` int(11) NOT NULL,
  `count` int(11) NOT NULL,
  `started_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'430a60168b666d7e6aa7f92ca8086b0a00a91b385e501f10c952cced58175444', 'postroom-probe-e8614f8ba9580e4076f7', 4, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'836f21c7db020f0f74e5810c7537851117b948f3005c0944e44825f265b58111', 'postroom-probe-aca861a4ccdbe79d4244', 0, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'a2b8b38109cf807accc69ba26c1b49626254d219c3362cb8b6e8d151dafc0e9c', 'postroom-probe-08e26c33ac4a1c75e369', 5, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'cadfb262e6e8cdfd2cfefa2205904ee3264a5a5f49ba3f008fe4f1cd2915d712', 'postroom-probe-a8970f0fcc39175769e0', 1, 1, 1735732800123456);
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text NOT NULL,
  `version` bigint(20) DEFAULT NULL,
  `gapless` tinyint(4) NOT NULL,
  `changed_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `heartbeats` bigint(20) NOT NULL,
  `report` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d3338356366343264', 1735732800123456, 2, '{\"name\":\"host-15362-385cf42d\",\"consumer\":\"tasks\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.743,\"seen_at\":0.0,\"valid_seconds\":20.0,\"handlers\":[{\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"since\":0.743,\"succeeded\":0,\"failed\":2,\"total_seconds\":0.2578,\"max_seconds\":0.1537,\"last_success_at\":null,\"last_failure_at\":0.211,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"01a2f42e-edba-7a0f-98a4-d28a0c379902\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"since\":0.743,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.1002,\"max_seconds\":0.1002,\"last_success_at\":null,\"last_failure_at\":0.083,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"dfb17242-70fa-536e-86a8-a54f00509ca1\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:pack\",\"handler\":\"pack\",\"since\":0.743,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:remind\",\"handler\":\"remind\",\"since\":0.743,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:reset_password\",\"handler\":\"reset_password\",\"since\":0.743,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.0069,\"max_seconds\":0.0069,\"last_success_at\":null,\"last_failure_at\":0.453,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"01a2f42e-edbb-7a9f-b44e-15b54b99ed8d\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:reset_password:failed\",\"handler\":\"reset_password:failed\",\"since\":0.743,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.0008,\"max_seconds\":0.0008,\"last_success_at\":null,\"last_failure_at\":0.318,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"907bc912-7b16-5fe4-90d1-e8487d63d0a1\",\"module\":\"tests.compat.task_calls\"}],\"running\":[],\"finished\":[{\"fingerprint\":\"cd35aeba846d39e9\",\"type\":\"postroom:tasks:reset_password\",\"handler\":\"reset_password\",\"outcome\":\"failed\",\"finished_at\":0.453,\"seconds\":0.0069},{\"fingerprint\":\"5489adffd58295d1\",\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"outcome\":\"failed\",\"finished_at\":0.32,\"seconds\":0.1041},{\"fingerprint\":\"8df10f2e18e826ab\",\"type\":\"postroom:tasks:reset_password:failed\",\"handler\":\"reset_password:failed\",\"outcome\":\"failed\",\"finished_at\":0.318,\"seconds\":0.0008},{\"fingerprint\":\"10336b6dd5f60800\",\"type\":\"postroom:tasks:pack\",\"handler\":\"pack\",\"outcome\":\"interrupted\",\"finished_at\":0.264,\"seconds\":0.1456},{\"fingerprint\":\"ac8788e8391be89c\",\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"outcome\":\"failed\",\"finished_at\":0.211,\"seconds\":0.1537},{\"fingerprint\":\"4f8b8f0c26e48566\",\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"outcome\":\"failed\",\"finished_at\":0.083,\"seconds\":0.1002},{\"fingerprint\":\"05c84be0cd89a4b1\",\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"outcome\":\"interrupted\",\"finished_at\":0.026,\"seconds\":0.0835}],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":false}');
