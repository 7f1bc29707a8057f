CREATE TABLE `postroom_audit` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `at` bigint NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  `action` longtext COLLATE utf8mb4_bin NOT NULL,
  `detail` longtext COLLATE utf8mb4_bin NOT NULL,
  `count` bigint NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `failed_at` bigint NOT NULL,
  `attempt` int DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) COLLATE utf8mb4_bin NOT NULL,
  `error` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `handled_at` bigint NOT NULL,
  `nonce` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint NOT NULL DEFAULT '0',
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
  `seq` bigint NOT NULL AUTO_INCREMENT,
  `lane` tinyint NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') COLLATE utf8mb4_bin NOT NULL DEFAULT 'ready',
  `blocks` tinyint NOT NULL DEFAULT '0',
  `attempts` int NOT NULL DEFAULT '0',
  `version` bigint DEFAULT NULL,
  `due_at` bigint DEFAULT NULL,
  `deliver_at` bigint DEFAULT NULL,
  `expires_at` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL DEFAULT (timestampdiff(MICROSECOND,_utf8mb4'1970-01-01',utc_timestamp(6))),
  `settled_at` bigint NOT NULL DEFAULT '0',
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext COLLATE utf8mb4_bin NOT NULL,
  `topic` longtext COLLATE utf8mb4_bin NOT NULL,
  `content_type` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'application/json'),
  `error` longtext COLLATE utf8mb4_bin,
  `headers` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'{}'),
  `payload` longblob NOT NULL,
  `size` bigint GENERATED ALWAYS AS (length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') COLLATE utf8mb4_bin GENERATED ALWAYS AS ((case when (`key` is null) then _utf8mb4'none' when (`blocks` = 1) then _utf8mb4'blocking' when (left(`route`,6) <> _binary'inbox:') then _utf8mb4'none' when (`state` = _utf8mb4'ready') then _utf8mb4'stored' when (`state` = _utf8mb4'waiting') then _utf8mb4'early' else _utf8mb4'none' end)) STORED,
  `unblock_at` bigint GENERATED ALWAYS AS ((case when (`state` <> _utf8mb4'dead') then NULL when ((`blocks` = 1) and (`expires_at` is not null)) then `expires_at` else 9223372036854775807 end)) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `postroom_outbox_chk_1` CHECK (((`lane` between 0 and 63) and (`blocks` in (0,1)) and (length(`id`) > 0))),
  CONSTRAINT `postroom_outbox_chk_2` CHECK (((`due_at` is not null) = (`state` in (_utf8mb4'scheduled',_utf8mb4'waiting')))),
  CONSTRAINT `postroom_outbox_chk_3` CHECK (((`settled_at` <> 0) = (`state` in (_utf8mb4'sent',_utf8mb4'dead'))))
) ENGINE=InnoDB AUTO_INCREMENT=16 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d653934652d373561632d623139302d623366336261633661383039', x'696e626f783a7461736b73', 1, 55, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'31', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 82, in ship\n    self._act(call)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as 718e2e74-167f-5cb0-86b8-4dfb3cd13fb0', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a312c2263616c6c223a2264696573222c22686f6f6b223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d653935302d373536372d616536632d656633376132613334323965', x'696e626f783a7461736b73', 3, 62, 'waiting', 1, 0, NULL, 1735736400123456, NULL, NULL, 1735732800123456, 0, x'5ac3bc72696368', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', 'the handler asked for a retry', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a312c2263616c6c223a227761697473227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d653935302d373863382d393661372d643837633636386562336630', x'696e626f783a7461736b73', 2, 13, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'32', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 82, in ship\n    self._act(call)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as 9df4f772-d1f2-512d-91b9-4fbedc1f5819', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a322c2263616c6c223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d653935312d373830362d623663622d623865613063666334373438', x'696e626f783a7461736b73', 4, 38, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:reset_password', 'postroom:tasks:reset_password', 'application/json', 'RuntimeError: (not shown, because the message is sensitive)\n  File \"/app/tests/compat/task_calls.py\", line 106, in reset_password\n    self._act(\"dies\")\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as 16bc54d0-af4e-575f-b28a-afd9e4188601', '{\"task-module\":\"tests.compat.task_calls\",\"postroom-sensitive\":\"true\"}', x'7b22746f6b656e223a227333637265742d746f6b656e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656433342d376266302d393661362d343033666632353739653964', x'696e626f783a7461736b73', 10, 62, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'5ac3bc72696368', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a327d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656433352d373131372d383532382d653030333731376566623231', x'696e626f783a7461736b73', 11, 59, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a332c2263697479223a224bc3b66c6e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656433352d376135662d613834662d653061613662343039326364', x'696e626f783a7461736b73', 12, 63, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'6f776e2d6b6579', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a347d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656433362d376330372d623166312d333639336365646530653534', x'696e626f783a7461736b73', 13, 27, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'33', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a337d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656433372d373136612d613063392d306535316332313264303534', x'696e626f783a7461736b73', 14, 43, 'scheduled', 0, 0, NULL, 1735740000123456, 1735740000123456, NULL, 1735732800123456, 0, NULL, 'postroom:tasks:remind', 'postroom:tasks:remind', 'application/json', NULL, '{\"note\":\"grüß dich\",\"task-module\":\"tests.compat.task_calls\"}', x'7b7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d656433372d373934382d623666342d333733386132616666386531', x'696e626f783a6d61696c', 15, 62, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'postroom:mail:send-invoice', 'postroom:mail:send-invoice', 'application/json', NULL, '{}', x'7b226e756d626572223a393030373139393235343734303939332c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c2263697479223a224bc3b66c6e205c22e6b3a8e696875c2220f09f93a6222c22746f74616c223a22392e3930222c2272617465223a302e31392c2269735f70616964223a66616c73652c2263757272656e6379223a22455552222c226973737565645f6174223a22323032352d30312d30315431343a30303a30302e3132333435362b30323a3030222c226475655f6f6e223a22323032352d30322d3031222c226f70656e735f6174223a2230393a33303a3030222c227465726d223a2250333044543153222c227369676e6174757265223a224150383d222c226c696e6573223a5b7b2261727469636c65223a22546565222c227072696365223a22342e3935227d5d2c227461786573223a7b223139223a22312e3538227d2c22706572696f64223a5b323032352c225131225d2c2274616773223a5b226578706f7274225d2c226d656469756d223a227061706572222c226e6f7465223a6e756c6c2c226578747261223a7b22616e79223a5b312c6e756c6c5d7d7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'31366263353464302d616634652d353735662d623238612d616664396534313838363031', x'696e626f783a7461736b73', 7, 10, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:reset_password:failed', 'postroom:tasks:reset_password:failed', 'application/json', 'RuntimeError: (not shown, because the message is sensitive)\n  File \"/app/tests/compat/task_calls.py\", line 111, in revoke\n    self._act(\"dies\")\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")', '{\"causation-id\":\"01a2f42e-e951-7806-b6cb-b8ea0cfc4748\",\"correlation-id\":\"01a2f42e-e951-7806-b6cb-b8ea0cfc4748\",\"task-module\":\"tests.compat.task_calls\",\"postroom-sensitive\":\"true\",\"task-error\":\"RuntimeError: (not shown, because the message is sensitive)\"}', x'7b22746f6b656e223a227333637265742d746f6b656e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'37313865326537342d313637662d356362302d383662382d346466623363643133666230', x'696e626f783a7461736b73', 9, 15, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:ship:failed', 'postroom:tasks:ship:failed', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 87, in cancel_order\n    self._act(hook)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")', '{\"causation-id\":\"01a2f42e-e94e-75ac-b190-b3f3bac6a809\",\"correlation-id\":\"01a2f42e-e94e-75ac-b190-b3f3bac6a809\",\"task-module\":\"tests.compat.task_calls\",\"task-error\":\"RuntimeError: ausverkauft\",\"task-key\":\"1\"}', x'7b226f726465725f6964223a312c2263616c6c223a2264696573222c22686f6f6b223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'39646634663737322d643166322d353132642d393162392d346662656463316635383139', x'696e626f783a7461736b73', 8, 38, 'waiting', 1, 0, NULL, 1735736400123456, NULL, NULL, 1735732800123456, 0, NULL, 'postroom:tasks:ship:failed', 'postroom:tasks:ship:failed', 'application/json', 'the handler asked for a retry', '{\"causation-id\":\"01a2f42e-e950-78c8-96a7-d87c668eb3f0\",\"correlation-id\":\"01a2f42e-e950-78c8-96a7-d87c668eb3f0\",\"task-module\":\"tests.compat.task_calls\",\"task-error\":\"RuntimeError: ausverkauft\",\"task-key\":\"2\"}', x'7b226f726465725f6964223a322c2263616c6c223a2264696573227d');
CREATE TABLE `postroom_position` (
  `seq` bigint NOT NULL,
  `first_seq` bigint NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint NOT NULL,
  `lease` bigint NOT NULL,
  `suspected_at` bigint DEFAULT NULL,
  `routes` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint DEFAULT NULL,
  `next_tick` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL,
  `covered_until` bigint NOT NULL,
  `revision` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_schema` (
  `version` int NOT NULL,
  `name` varchar(255) COLLATE utf8mb4_bin NOT NULL,
  `applied_at` bigint NOT NULL,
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
  `since` bigint NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'7461736b73', x'73657276657220312039303134616364642d306233332d313166322d613535652d303266633030303030303031', NULL, 1735732800123456);
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `attempt` int NOT NULL,
  `count` int NOT NULL,
  `started_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'166cb13fdabcda085a17765b0cc11e7f394c547519fa07178e728b409a5a669a', 'postroom-probe-be4f7c67450d029fe7a2', 5, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'24be0263e86e7c5f7d99f0760f906a4416d887e3e62913ffea70de0a5ad6e1b1', 'postroom-probe-10ec2d6ea4b5d89511dc', 4, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'b5cb85e10282498d115d2956836b74c12e241e1e50d575092de337d8d13ea191', 'postroom-probe-0a8030e648aab29501a3', 0, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'e0aa53fcec44fc5374429188c105c0a71ef76f6ccdebe447b0c73597b6423f88', 'postroom-probe-6d078d13ec85e562d5ce', 1, 1, 1735732800123456);
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text COLLATE utf8mb4_bin NOT NULL,
  `version` bigint DEFAULT NULL,
  `gapless` tinyint NOT NULL,
  `changed_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint NOT NULL,
  `heartbeats` bigint NOT NULL,
  `report` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d6333643133636435', 1735732800123456, 3, '{\"name\":\"host-15362-c3d13cd5\",\"consumer\":\"tasks\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.943,\"seen_at\":0.0,\"valid_seconds\":20.0,\"handlers\":[{\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"since\":0.943,\"succeeded\":0,\"failed\":2,\"total_seconds\":0.3477,\"max_seconds\":0.1804,\"last_success_at\":null,\"last_failure_at\":0.296,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"01a2f42e-e94e-75ac-b190-b3f3bac6a809\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"since\":0.943,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.1198,\"max_seconds\":0.1198,\"last_success_at\":null,\"last_failure_at\":0.04,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"718e2e74-167f-5cb0-86b8-4dfb3cd13fb0\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:pack\",\"handler\":\"pack\",\"since\":0.943,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:remind\",\"handler\":\"remind\",\"since\":0.943,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:reset_password\",\"handler\":\"reset_password\",\"since\":0.943,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.0052,\"max_seconds\":0.0052,\"last_success_at\":null,\"last_failure_at\":0.594,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"01a2f42e-e951-7806-b6cb-b8ea0cfc4748\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:reset_password:failed\",\"handler\":\"reset_password:failed\",\"since\":0.943,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.0042,\"max_seconds\":0.0042,\"last_success_at\":null,\"last_failure_at\":0.447,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"16bc54d0-af4e-575f-b28a-afd9e4188601\",\"module\":\"tests.compat.task_calls\"}],\"running\":[],\"finished\":[{\"fingerprint\":\"e0776c0d886c9ad7\",\"type\":\"postroom:tasks:reset_password\",\"handler\":\"reset_password\",\"outcome\":\"failed\",\"finished_at\":0.594,\"seconds\":0.0052},{\"fingerprint\":\"0bbb3eba8c56cc63\",\"type\":\"postroom:tasks:reset_password:failed\",\"handler\":\"reset_password:failed\",\"outcome\":\"failed\",\"finished_at\":0.447,\"seconds\":0.0042},{\"fingerprint\":\"faaa4d84b57b18ee\",\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"outcome\":\"failed\",\"finished_at\":0.391,\"seconds\":0.1673},{\"fingerprint\":\"e00511286e85405a\",\"type\":\"postroom:tasks:pack\",\"handler\":\"pack\",\"outcome\":\"interrupted\",\"finished_at\":0.302,\"seconds\":0.1756},{\"fingerprint\":\"5efbbd37c2ae4416\",\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"outcome\":\"failed\",\"finished_at\":0.296,\"seconds\":0.1804},{\"fingerprint\":\"6bea97b603522da0\",\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"outcome\":\"interrupted\",\"finished_at\":0.114,\"seconds\":0.1301},{\"fingerprint\":\"010b348400527932\",\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"outcome\":\"failed\",\"finished_at\":0.04,\"seconds\":0.1198}],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":false}');
